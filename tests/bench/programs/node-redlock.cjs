// node-redlock 5 with ioredis.
"use strict";
const { default: Redlock } = require("redlock");
const { main } = require("./measure.cjs");

main((nodes) => {
    // As often as it takes; delay and jitter are the library's own.
    const redlock = new Redlock(nodes, { retryCount: -1 });
    redlock.on("error", () => {});
    return (resource, ttl) => redlock.acquire([resource], ttl);
});
