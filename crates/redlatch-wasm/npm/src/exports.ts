/// <reference lib="esnext.disposable" preserve="true" />
export type { Inspection, NodeSighting } from "./client/inspection.js";
export type { Work } from "./client/work.js";
export type { TimeSource } from "./base/clock.js";
export {
    AcquireError,
    AtRiskError,
    BlockedError,
    ContendedError,
    DeadlineExceededError,
    InvalidRequestError,
    LostError,
    NoQuorumError,
    NodeError,
    OverloadedError,
    QuarantinedError,
    RedlatchError,
    TooLateError,
    UnconfirmedError,
    type Vote,
} from "./base/error.js";
export { type Holder, announce, holder } from "./recipes/holder.js";
export { lead } from "./recipes/lead.js";
export { type Lease, adopt, handOver } from "./recipes/lease.js";
export type { Lock } from "./lock/lock.js";
export type { AbortSignalLike, Node, Reply, Signal, Subscription } from "./base/node.js";
export { type BunRedisLike, bunRedis } from "./nodes/bun.js";
export { type GlideLike, glide } from "./nodes/glide.js";
export { type IoredisLike, ioredis } from "./nodes/ioredis.js";
export { type NodeRedisLike, nodeRedis } from "./nodes/node-redis.js";
export type { FetchLike, HttpOptions, ResponseLike } from "./nodes/http.js";
export { type Connection, type RespOptions, resp } from "./nodes/resp.js";
export {
    type UpstashOptions,
    type UpstashRedisLike,
    upstash,
    upstashFromEnv,
} from "./nodes/upstash.js";
export { type WebdisOptions, webdis } from "./nodes/webdis.js";
export { type Outcome, isDone, once, runOnce } from "./recipes/once.js";
export type { ClientOptions, JobOptions, LockOptions } from "./base/options.js";
export { revoke } from "./recipes/revoke.js";
export { Semaphore } from "./recipes/semaphore.js";
