// Runs the checks against a Worker, and prints a line for each.
import { createCall } from "./call.js";
import { CHECKS, runCheck } from "./checks.js";

const [url = ""] = process.argv.slice(2);
const secret = process.env.SELF_TEST_SECRET;
if (!secret || !/^https?:/.test(url) || !URL.canParse(url)) {
    console.error("usage: node --env-file=.dev.vars run.js https://WORKER");
    console.error("The file must set SELF_TEST_SECRET.");
    process.exit(2);
}

const newCall = () => createCall(url, secret);
const [first, ...others] = Object.values(CHECKS);

const firstResult = await runCheck(first, newCall);
report(first.title, firstResult);

if (firstResult.verdict === "passed") {
    const results = others.map((check) => runCheck(check, newCall));
    for (const [index, { title }] of others.entries()) report(title, await results[index]);
} else {
    for (const { title } of others) console.log(`skipped ${title}`);
}

/**
 * @param {string} title
 * @param {import("./checks.js").Result} result
 */
function report(title, { verdict, detail }) {
    console.log(`${verdict}  ${title}${detail ? `: ${detail}` : ""}`);
    if (verdict !== "passed") process.exitCode = 1;
}
