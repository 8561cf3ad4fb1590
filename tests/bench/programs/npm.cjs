// The npm package of this project with ioredis.
"use strict";
const { Redlatch, ioredis } = require("redlatch");
const { main } = require("./measure.cjs");

main((nodes) => {
    const redlatch = new Redlatch(nodes.map((node) => ioredis(node)));
    return (resource, ttl) => redlatch.acquire(resource, ttl, { wait: 300_000 });
});
