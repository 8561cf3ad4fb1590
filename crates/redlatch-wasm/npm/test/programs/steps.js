// Takes, extends and releases a lock over HTTP. It fails if a step does.
import process from "node:process";
import { Redlatch, upstash, webdis } from "redlatch";

// Deno itself repeats a request that fails on a reused connection, which would hide the error.
const fetch = (url, init) =>
    globalThis.fetch(url, { ...init, headers: { ...init.headers, connection: "close" } });

const { kind, resource, ...access } = JSON.parse(process.argv[2]);
const node = { upstash, webdis }[kind]({ ...access, fetch });
const redlatch = new Redlatch([node], { nodeTimeout: 60_000 });
const lock = await redlatch.tryAcquire(resource, 600_000);
await lock.extend();
await lock.release();
process.exit();
