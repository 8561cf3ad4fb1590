// Findings of liveness and cost that a correct client has in a few of 1,000 fitting situations.
// They fail a run only if they are frequent, and each has a planted bug that makes it so.

/** A waiter can spend its requests during a fault, and then lose its last race. */
export const givingUp = {
    finding: "ContendedError",
    fits: ({ load, call, transport, fault }) =>
        (load === "rivals" || call === "semaphore") &&
        transport !== "socket" &&
        fault.kind !== "none",
};

/** On a slow network, answers scatter so much that a window can grow late in one of two bursts. */
export const slowBurst = {
    finding: "an old client is slower than a new one",
    fits: ({ load, transport }) => load === "later" && transport !== "socket",
};

const RATES = [givingUp, slowBurst];

/** Returns a filter for results that drops these findings, while they are rare for their call. */
export function createExcuse() {
    const countsByKind = new Map();

    function isRare(finding, { plan, findings }) {
        const kind = `${plan.call}: ${finding}`;
        const counts = countsByKind.get(kind) ?? { situations: 0, times: 0 };
        countsByKind.set(kind, counts);

        counts.situations += 1;
        if (findings.includes(finding)) counts.times += 1;
        return counts.times <= 3 + counts.situations / 100;
    }

    return (result) => {
        const fitting = RATES.filter((rate) => rate.fits(result.plan)).map((rate) => rate.finding);
        const excused = fitting.filter((finding) => isRare(finding, result));
        return { ...result, findings: result.findings.filter((it) => !excused.includes(it)) };
    };
}
