// With a browser's types.
import { Redlatch, upstash, webdis, type LockOptions } from "redlatch";
import { connect } from "redlatch/connect";

const redlatch = new Redlatch([upstash({ url: "https://a.example.org", token: "t", fetch }), webdis({ url: "http://b" })]);

// biome-ignore lint/suspicious/noTsIgnore: only the types of Cloudflare Workers have `Fetcher`.
// @ts-ignore
declare const binding: Fetcher;
export const privateClients = [connect("redis://a", { binding }), connect("redis://a,redis://b", { binding: [binding, undefined] })];

export async function work(signal: AbortSignal): Promise<Response> {
    const options: LockOptions = { signal, waitUntil: (work: Promise<void>) => void work };
    return redlatch.using("a", 1000, options, async (inner) => {
        const same: AbortSignal = inner;
        return fetch("https://c.example.org", { signal: same });
    });
}
