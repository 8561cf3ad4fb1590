// The numbers, names and texts that TypeScript shares with Rust, read from where they stand: the
// enums and public constants of the sources.
import { readFileSync } from "node:fs";

const ofModule = ["names", "problem", "settings"].map((name) => `../../src/npm/${name}.rs`);
const ofCore = ["names", "settings", "load", "inspection", "recipes/mod", "recipes/lead", "recipes/mark", "recipes/once", "recipes/semaphore", "wire/script", "wire/batch"]
    .map((name) => `../../../redlatch-core/src/${name}.rs`);
const text = [...ofModule, ...ofCore].map((path) => readFileSync(new URL(path, import.meta.url), "utf8")).join("\n");

function enums() {
    const found = text.matchAll(/^#\[repr\(u32\)\]\n(?:#\[.*\]\n)+pub(?:\(super\))? enum (\w+) \{\n([^]*?)^\}/gm);
    return [...found].map(([, name, body]) => `export enum ${name} {\n${body.match(/^ {4}\w+,\n/gm).join("")}}\n`);
}

/** A duration becomes milliseconds, and a script its hash. Bundles drop those that are unused. */
function constants() {
    const literal = /^(-?\d[\d_]*|"[^"]*"|\[[^]*\])$/;
    return [...text.matchAll(/^pub(?:\(super\))? const (\w+): [^=]+=\s+((?:"[^"]*"|[^;"])+);$/gm)].flatMap(([, name, code]) => {
        const value = code
            .replace(/^Duration::from_secs\((.*)\)$/, "$1_000")
            .replace(/^Duration::from_millis\((.*)\)$/, "$1")
            .replace(/^b"/, '"')
            .replace(/^&\["/, '["')
            .replace(/^script!\(.*, (.*)\)$/, "$1");
        return literal.test(value) && !["SCRIPTS", "KINDS"].includes(name) ? [`export const ${name} = ${value}${value.startsWith("[") ? " as const" : ""};\n`] : [];
    });
}

/** The source of src/constants.ts. */
export function constantsSource() {
    return `// Made by scripts/constants.js from the Rust sources. Do not edit.\n\n${[...enums(), ...constants()].join("")}`;
}
