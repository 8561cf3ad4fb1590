// node-redlock 5 with ioredis.
"use strict";
const { Redis } = require("ioredis");
const { default: Redlock } = require("redlock");
const { TIMEOUT_MS, main } = require("./measure.cjs");

main((urls) => {
    const options = { commandTimeout: TIMEOUT_MS, connectTimeout: TIMEOUT_MS };
    const nodes = urls.map((url) => new Redis(url, options).on("error", () => {}));
    // As often as it takes; delay and jitter are the library's own.
    const redlock = new Redlock(nodes, { retryCount: -1 });
    redlock.on("error", () => {});
    return (resource, ttl) => redlock.acquire([resource], ttl);
});
