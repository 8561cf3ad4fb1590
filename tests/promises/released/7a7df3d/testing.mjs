import assert from "node:assert/strict";
import { ContendedError, LostError, NoQuorumError } from "redlatch";
import { FakeRedlatch } from "redlatch/testing";

const redlatch = new FakeRedlatch();
const report = () => redlatch.using("report", 30_000, (signal, lock) => console.log("fence", lock.fence));

redlatch.contend("report"); // another client has it
await assert.rejects(report(), ContendedError);
redlatch.free("report");
await assert.rejects(redlatch.using("report", 30_000, () => redlatch.lose("report")), LostError);
redlatch.fail(); // an outage
await assert.rejects(report(), NoQuorumError);
redlatch.reset();
await report();
