// Extracts a hint from a response that came from a gateway instead of the proxy. `nodes/gateway.rs`
// of the Rust crate redlatch-wasm does the same.

const MAX_WORDS = 30;
/** A word that shares this many consecutive characters with a secret may be part of that secret. */
const MIN_SECRET_PART = 8;

/**
 * Returns a short excerpt of a response body, with secrets removed, for an error message. The
 * excerpt may be empty. @internal
 */
export function clueOf(body: string, json: unknown, secrets: readonly string[]): string {
    let text = messageOf(json) ?? body;
    for (const secret of secrets) {
        if (secret) text = text.replaceAll(secret, "…");
    }
    if (text.trimStart().startsWith("<")) text = /<title>([^<]+)/i.exec(text)?.[1] ?? "a web page";

    // Drop any JSON, which may echo the request or hold the application's data.
    const [prose = ""] = text.split(/[[{]/, 1);
    const words = prose.trim().split(/\s+/, MAX_WORDS);
    return words.map((word) => (mayBeSecret(word, secrets) ? "…" : word)).join(" ");
}

function messageOf(json: unknown): string | undefined {
    const { error, message } = Object(json);
    return [error, error?.message, message].find((it) => typeof it === "string");
}

/**
 * Returns `true` if a word contains part of a secret, or looks escaped or like a query string. A
 * gateway may escape a secret, truncate it, or put its own secret into a query string.
 */
function mayBeSecret(word: string, secrets: readonly string[]): boolean {
    for (const secret of secrets) {
        for (let end = MIN_SECRET_PART; end <= secret.length; end += 1) {
            if (word.includes(secret.slice(end - MIN_SECRET_PART, end))) return true;
        }
    }
    return /[%&=@\\]/.test(word);
}
