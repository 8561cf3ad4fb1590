// The messages for requests that the wasm module refuses. The module returns only a code.
import { Problem } from "./constants.js";
import { InvalidRequestError } from "./error.js";

/** The message for each problem. For an unlisted problem, the caller passes a `reason`. */
const problems: { readonly [problem: number]: string } = {
    [Problem.Ttl]: "the ttl must be 1 ms to 100 years, in whole ms",
    [Problem.Drift]: "`drift` must be at most 0.5",
    [Problem.TtlTooShort]:
        "the ttl is too short: nothing of it is left after the clock drift and any minimum validity",
    [Problem.Clock]: "the clock of this machine is wrong, so that no fence can be proposed",
    [Problem.Token]: "a lock's value must have 40 hexadecimal digits",
    [Problem.PlainKeys]: "a client with `plain` locks one resource at a time",
    [Problem.Shared]:
        "a shared lock needs a client without `plain` and one resource, whose name has braces only around a part of it",
    [Problem.Resources]:
        "a lock takes 1 to 8 resources; lock one name that stands for all of them, or several groups in sorted order",
    [Problem.NameLength]: "must have 1 to 1024 bytes",
    [Problem.NameReserved]: "must not begin with `redlatch:`, as the library's own keys do",
    [Problem.NameTwice]: "is named twice",
    [Problem.Slot]:
        "needs the same hash tag as the first, a part in braces, as in {order:7}:stock and {order:7}:invoice; that holds on every server, so that the lock would also fit into one slot of a cluster",
    [Problem.FenceSlot]:
        "has a closing brace but no hash tag: give it one, as in {order:7}:stock, take the brace out, or ask for no fence",
};

/** Throws an error for the problem that the module found, if there is one. */
export function throwIfProblem(found: number, reason = "this cannot be locked"): void {
    if (found === Problem.None) return;

    // `found` is `index * Problem.Count + problem`. `index` is the 1-based position of the
    // offending resource, or 0 if the problem is not about one resource.
    const index = Math.floor(found / Problem.Count);
    const text = problems[found % Problem.Count] ?? reason;
    throw new InvalidRequestError(index > 0 ? `the name of resource ${index} ${text}` : text);
}
