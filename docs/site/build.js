// Builds the website below target/site/html. SITE_BASE is the path under which it will be served,
// if that is not /. The texts are those of the repository: README.md becomes the start page, and
// pages.js lists the others.
import { copyFileSync, existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { basename, dirname, extname, join, posix } from "node:path";
import { build } from "vitepress";
import { sections } from "./pages.js";
import { linkRepository } from "./repository.js";

const root = join(import.meta.dirname, "../..");
const staged = join(root, "target/site/pages");

/** Where a link to the file leads, for every file that has a page. */
const pages = new Map([["README.md", "index.md"]]);
for (const { file, name } of sections.flatMap((section) => section.pages)) {
    if (file) pages.set(file, `${name ?? basename(file, ".md").toLowerCase()}.md`);
}
// The npm package has a copy of this page, and its README links to it.
const COPY = "crates/redlatch-wasm/npm/MIGRATING.md";
pages.set(COPY, pages.get("docs/migrating-from-node-redlock.md"));

const read = (file) => readFileSync(join(root, file), "utf8");

function write(file, content) {
    mkdirSync(dirname(join(staged, file)), { recursive: true });
    writeFileSync(join(staged, file), content);
}

/**
 * Returns the address on the website of a file that a page links to or shows, and adds the file if
 * it has no page.
 */
function publish(link) {
    // A link to a folder shows its README.
    const file = existsSync(join(root, link, "README.md")) ? join(link, "README.md") : link;
    // That file says how to build the playground. On the website, lead to the playground itself.
    if (file === "docs/site/README.md") return "/index.md#break-it";
    if (pages.has(file)) return `/${pages.get(file)}`;
    if (!existsSync(join(root, file))) throw new Error(`${file} does not exist`);
    if ([".svg", ".png", ".json"].includes(extname(file))) {
        const name = basename(file);
        copyFileSync(join(root, file), join(staged, "public", name));
        return `/${name}`;
    }
    if (![".rs", ".js", ".ts", ".py", ".toml", ".yml"].includes(extname(file))) throw new Error(`${file} is not on the website: add it to docs/site/pages.js`);
    const name = `source/${file}.md`;
    write(name, `# ${basename(file)}\n\n\`${file}\`\n\n\`\`\`\`${extname(file).slice(1)}\n${read(file)}\`\`\`\`\n`);
    return `/${name}`;
}

/**
 * The text of a page, with links to other files of the repository turned into links to their pages.
 */
function onSite(text, file) {
    const code = /^```[\s\S]*?^```$|`[^`\n]+`/gm;
    const link = /\]\((?!https?:|#)([^)#\s]+)(#[^)\s]*)?\)/g;
    const replaceLinks = (prose) =>
        prose.replace(link, (_, target, anchor = "") => `](${publish(posix.join(posix.dirname(file), target))}${anchor})`);
    const blocks = text.match(code) ?? [];
    return text.split(code).map((prose, index) => replaceLinks(prose) + (blocks[index] ?? "")).join("");
}

/** The part of a text between two others; both must be there. */
function between(text, start, end) {
    const from = text.indexOf(start);
    const to = text.indexOf(end, from + start.length);
    if (from < 0 || to < 0) throw new Error(`README.md has no part from ${JSON.stringify(start)} to ${JSON.stringify(end)}`);
    return text.slice(from + start.length, to);
}

/** The start page: what the README says first, and the sections that a newcomer needs. */
function startPage() {
    const readme = read("README.md");
    const [tagline, ...explanation] = between(readme, "# Redlatch\n", "\n## ").trim().split("\n\n");
    const example = (language, label, marker = "") =>
        `\`\`\`${language} [${label}]${between(readme, `${marker}\`\`\`${language}`, "```")}\`\`\``;
    const picture = `![${between(readme, "\n![", "\n\n")}`;
    return `---
layout: page
sidebar: false
titleTemplate: ${JSON.stringify(tagline)}
---
<div class="vp-doc start">
<div class="hero">
<div>

# Redlatch

<p class="tagline">${tagline}</p>

${explanation.join("\n\n")}

<div class="actions">

<span>Quick start:</span> [Lock](docs/quick-start.md) [Embed](docs/embedding.md) [Harness](docs/harness.md)

</div>
</div>
<div>

::: code-group
${example("rust", "Rust")}
${example("js", "Edge worker", "<!-- run: worker -->\n")}
:::

${picture}

</div>
</div>

## Break it

Three clients compete for a lock on five Redis nodes, simulated in your browser. Pause a client, crash a node or set its clock ahead: the
same happens to Redlatch and to [a naive lock](docs/site/playground/src/naive.rs). The pale part is what comes next if nothing else fails.

<Playground />

## Take a lock
${between(readme, "\n## Take a lock\n", "\n## Documentation\n").replace(picture, "")}

</div>
`;
}

rmSync(staged, { recursive: true, force: true });
mkdirSync(staged, { recursive: true });
// The pages become modules that import Vue.
symlinkSync(join(import.meta.dirname, "node_modules"), join(staged, "node_modules"));
mkdirSync(join(staged, "public"));
copyFileSync(join(import.meta.dirname, "logo.svg"), join(staged, "public/logo.svg"));
for (const [file, page] of pages) {
    if (file === COPY) continue;
    const text = file === "README.md" ? startPage() : read(file);
    write(page, onSite(linkRepository(text, read("Cargo.toml")), file));
}
await build(import.meta.dirname);
