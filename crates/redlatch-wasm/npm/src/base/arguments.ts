// Validates arguments at run time, for callers without type checking.
import { MAX_KEYS, MAX_NAME, Problem } from "./constants.js";
import { InvalidRequestError } from "./error.js";
import { throwIfProblem } from "./problem.js";

/** Returns `value` if it is a number from `min` to `max`. `what` names it in the error. */
export function checkNumber(
    what: string,
    value: number,
    min = 0,
    max = Number.MAX_SAFE_INTEGER,
): number {
    const isNumber = typeof value === "number";
    if (isNumber && value >= min && value <= max) return value;

    const isTooLarge = isNumber && value > max;
    const range = isTooLarge ? `from ${min} to ${max}` : `of at least ${min}`;
    throw new InvalidRequestError(
        `${what} must be a number ${range}, and is ${formatValue(value)}`,
    );
}

/** Formats an invalid argument for an error message. */
export function formatValue(value: unknown): string {
    if (typeof value === "string") return `the text ${JSON.stringify(value.slice(0, MAX_NAME))}`;
    return typeof value === "bigint" ? `the BigInt ${value}n` : String(value);
}

/**
 * Returns the validated resource names, given one string or a list of at most `max` strings.
 *
 * The module checks the exact limits, but only after the names have been copied for it. So refuse
 * here what is certainly too large.
 */
export function namesOf(resources: string | Iterable<string>, max = MAX_KEYS): readonly string[] {
    let names: string[] = [];
    if (typeof resources === "string") names = [resources];
    else if (isIterable(resources)) names = [...resources];

    if (names.length === 0) throw new InvalidRequestError("name at least one resource");
    if (names.length > max) throwIfProblem(Problem.Resources);

    for (const name of names) {
        if (typeof name === "string" && name.length > MAX_NAME) {
            throwIfProblem((names.indexOf(name) + 1) * Problem.Count + Problem.NameLength);
        }

        // Reject lone surrogates. UTF-8 encoding replaces them all by the same character, so two
        // different names could become the same key.
        if (typeof name !== "string" || /\p{Surrogate}/u.test(name)) {
            throw new InvalidRequestError(
                `the name of a resource must be a well-formed string, and is ${formatValue(name)}`,
            );
        }
    }
    return names;
}

/** Throws if a prefix or a client's name is too long. `what` names it in the error. */
export function checkLength(what: string, text: string | undefined): void {
    if (text && text.length > MAX_NAME) {
        throw new InvalidRequestError(`${what} must have at most ${MAX_NAME} characters`);
    }
}

export function isIterable(value: unknown): value is Iterable<unknown> {
    return typeof value === "object" && value !== null && Symbol.iterator in value;
}

/** Throws if an option has an unknown name, which is usually a typo. */
export function checkOptions(options: object, known: readonly string[]): void {
    const unknownName = Object.keys(options).find((key) => !known.includes(key));
    if (unknownName !== undefined) {
        throw new InvalidRequestError(
            `there is no option \`${unknownName}\`; there are ${known.join(", ")}`,
        );
    }
}
