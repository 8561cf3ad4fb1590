// Reports each test in one line, which scripts/run_stages.py reads, and a failure with its error.
import { inspect } from "node:util";

export default async function* report(events) {
    for await (const { type, data } of events) {
        const error = data.details?.error;
        if (type === "test:pass" && data.details.type !== "suite" && !data.skip) yield `ok: ${data.name}\n`;
        else if (type === "test:fail" && error?.failureType !== "subtestsFailed") yield `failed: ${data.name}\n${inspect(error?.cause ?? error)}\n`;
        else if (type === "test:stdout" || type === "test:stderr") yield data.message;
    }
}
