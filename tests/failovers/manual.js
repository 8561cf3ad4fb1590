// Reads the rights and the options that the manual gives, so that the table tests that advice.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const read = (page) => readFileSync(`${import.meta.dirname}/../../docs/${page}`, "utf8");

/** Returns the code spans in the second column of the row that begins with `label`. */
function spans(page, label) {
    const lines = read(page).split("\n");
    const row = lines.find((line) => line.startsWith(`| ${label}`));
    assert.ok(row, `${page} has no row "${label}"`);
    const cell = row.split(" | ")[1].replaceAll("\\|", "|");
    return [...cell.matchAll(/`([^`]+)`/g)].map(([, code]) => code);
}

/** Returns the ACL rules of these rows, beside those of an ordinary lock. */
export function rights(...uses) {
    return rulesOf(["scripts", "to send the scripts", "queues", ...uses]);
}

export function sentinelRights() {
    return rulesOf(["to find the primary", "to find the newest", "to hear of a failover"]);
}

function rulesOf(rows) {
    return rows.flatMap((row) => spans("permissions.md", row).flatMap((code) => code.split(" "))).filter((rule) => /^[~&+].|^resetchannels$/.test(rule));
}

/** Returns the options as source code. */
export function ioredisOptions(topology) {
    return spans("node-services.md", topology)[0];
}
