/// <reference lib="esnext.disposable" preserve="true" />
export type { Inspection, NodeSighting, Work } from "./client/client.js";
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
    OtherNodesError,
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
export {
    type BunRedisLike,
    type GlideLike,
    type IoredisLike,
    type NodeRedisLike,
    bunRedis,
    glide,
    ioredis,
    nodeRedis,
} from "./nodes/clients.js";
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
