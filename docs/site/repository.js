/**
 * Turns "clone this repository" in a text into a link to the address in a `Cargo.toml`. Returns the
 * text unchanged while that address is a placeholder.
 *
 * @param {string} text
 * @param {string} manifest
 * @returns {string}
 */
export function linkRepository(text, manifest) {
    const address = /^repository = "(.*)"$/m.exec(manifest)[1];
    if (new URL(address).hostname.endsWith(".example")) return text;
    return text.replace(/(?<=\bclone )this repository/gi, (words) => `[${words}](${address})`);
}
