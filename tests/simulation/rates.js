// Findings of liveness and cost that a correct client has in about one of 1,000 fitting situations.
// They fail a run only if they are frequent, and each has a planted bug that makes it so.
const isHttpUnderFault = ({ transport, fault }) => transport !== "socket" && fault.kind !== "none";

/** A waiter can spend its requests during a fault, and then lose its last race. */
export const givingUp = {
    finding: "ContendedError",
    fits: (plan) => isHttpUnderFault(plan) && (plan.load === "rivals" || plan.call === "semaphore"),
};

/** A failed attempt at a permit has requests for one release, which the same fault can swallow. */
export const leftPermit = {
    finding: "a key without a holder",
    fits: (plan) =>
        isHttpUnderFault(plan) && plan.call === "semaphore" && plan.fault.nodes === plan.nodes,
};

/** A window forgets a faster network only gradually, and grows late until it has. */
export const slowBurst = {
    finding: "an old client is slower than a new one",
    fits: ({ load, transport }) => load === "later" && transport !== "socket",
};

const RATES = [givingUp, leftPermit, slowBurst];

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
