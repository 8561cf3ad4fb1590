// Findings of liveness and cost that a correct client has in a few of the fitting situations. They
// fail a run only if they are frequent, and each has a planted bug that makes it so.

/** For findings that a correct client has in a few of 1,000 situations. */
const onePercent = (situations) => 3 + situations / 100;

/** A waiter can spend its requests during a fault, and then lose its last race. */
export const givingUp = {
    finding: "ContendedError",
    fits: ({ load, call, transport, fault }) =>
        (load === "rivals" || call === "semaphore") &&
        transport !== "socket" &&
        fault.kind !== "none",
    limit: onePercent,
};

/**
 * After a neighbour's computation, a Worker's timers fire late and in a row. A waiter can then
 * spend its requests, or miss its last attempt. That happens in about one of 50,000 situations.
 */
export const givingUpInStall = {
    finding: "ContendedError",
    fits: ({ load, transport, nodes, fault, neighbour }) =>
        load === "rivals" &&
        transport !== "socket" &&
        nodes > 1 &&
        fault.kind === "none" &&
        neighbour > 0,
    limit: (situations) => 1 + situations / 10_000,
};

/** On a slow network, answers scatter so much that a window can grow late in one of two bursts. */
export const slowBurst = {
    finding: "an old client is slower than a new one",
    fits: ({ load, transport }) => load === "later" && transport !== "socket",
    limit: onePercent,
};

const RATES = [givingUp, givingUpInStall, slowBurst];

/** Returns a filter for results that drops these findings, while they are rare for their call. */
export function createExcuse() {
    const countsByKind = new Map();

    function isRare(rate, { plan, findings }) {
        const kind = `${plan.call}: ${RATES.indexOf(rate)}`;
        const counts = countsByKind.get(kind) ?? { situations: 0, times: 0 };
        countsByKind.set(kind, counts);

        counts.situations += 1;
        if (findings.includes(rate.finding)) counts.times += 1;
        return counts.times <= rate.limit(counts.situations);
    }

    return (result) => {
        const fitting = RATES.filter((rate) => rate.fits(result.plan));
        const excused = fitting.filter((rate) => isRare(rate, result)).map((rate) => rate.finding);
        return { ...result, findings: result.findings.filter((it) => !excused.includes(it)) };
    };
}
