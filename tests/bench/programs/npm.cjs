// The npm package of this project with `connect`.
"use strict";
const { connect } = require("redlatch/connect");
const { main } = require("./measure.cjs");

main(async (urls) => {
    const redlatch = await connect(urls);
    return (resource, ttl) => redlatch.acquire(resource, ttl, { wait: 300_000 });
});
