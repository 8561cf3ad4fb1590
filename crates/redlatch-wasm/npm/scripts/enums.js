// The numbers by which the wasm module and JavaScript name things, read from where they stand: the
// enums of the Rust sources.
import { readFileSync } from "node:fs";

const sources = ["names", "problem", "settings"].map((name) => new URL(`../../src/npm/${name}.rs`, import.meta.url));

/** The names of the members of each enum, in the order of their numbers. */
export function enums() {
    const text = sources.map((source) => readFileSync(source, "utf8")).join("\n");
    const found = text.matchAll(/^#\[repr\(u32\)\]\n#\[derive.*\]\npub(?:\(super\))? enum (\w+) \{\n([^]*?)^\}/gm);
    return Object.fromEntries([...found].map(([, name, body]) => [name, [...body.matchAll(/^ {4}(\w+),$/gm)].map(([, member]) => member)]));
}

/** The same in TypeScript. */
export function enumsSource() {
    const all = Object.entries(enums()).map(([name, members]) => `export enum ${name} {\n${members.map((member) => `    ${member},\n`).join("")}}\n`);
    return `// Made by scripts/enums.js from the enums of the wasm module. Do not edit.\n\n${all.join("\n")}`;
}
