import type { IoredisLike } from "../nodes/ioredis.js";
export type RedisClient = IoredisLike & {
    quit(): Promise<unknown>;
};
export type ExecutionStats = {
    readonly membershipSize: number;
    readonly quorumSize: number;
    readonly votesFor: Set<RedisClient>;
    readonly votesAgainst: Map<RedisClient, Error>;
};
export declare class ResourceLockedError extends Error {
    readonly name = "ResourceLockedError";
    constructor(message?: string, options?: {
        cause?: unknown;
    });
}
