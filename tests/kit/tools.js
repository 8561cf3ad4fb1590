// Programs that the tests need. What is absent fails, and says how to get it.
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { fromRoot, require } from "./paths.js";

export function packaged(name, file) {
    try {
        return join(require.resolve(`${name}/package.json`), "..", file);
    } catch {
        return undefined;
    }
}

/** The names that harness/simulator/tests/report/browser.rs looks for, too. */
export function chromium() {
    if (process.env.CHROMIUM) return process.env.CHROMIUM;
    const names = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];
    const files = process.env.PATH.split(delimiter).flatMap((folder) => names.map((name) => join(folder, name)));
    files.push("/Applications/Chromium.app/Contents/MacOS/Chromium", "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome");
    const path = files.find(existsSync);
    if (path === undefined) throw new Error("Chromium is not here; `just setup` installs it, or set CHROMIUM");
    return path;
}

/**
 * The oldest Webdis that is supported or a newer one, or `webdis-old`, which may answer one request
 * with the answer to another.
 */
export function webdis(kind = "webdis") {
    const path = fromRoot(`target/servers/${kind}/webdis`);
    if (!existsSync(path)) throw new Error(`target/servers/${kind}/webdis is not here; \`just setup\` puts it there`);
    return path;
}

export function bun() {
    return packaged(`@oven/bun-${process.platform}-${process.arch}`, "bin/bun");
}

export function deno() {
    const platform = { linux: "linux", darwin: "darwin" }[process.platform] ?? process.platform;
    const name = `@deno/${platform}-${process.arch}${platform === "linux" ? "-glibc" : ""}`;
    const path = process.env.REDLATCH_DENO ?? packaged(name, "deno");
    if (path === undefined) throw new Error("Deno is not here; `just setup` installs it, or set REDLATCH_DENO");
    return path;
}
