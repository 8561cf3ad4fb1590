import type { Node } from "../node.js";
/** What this package uses of a client, or a cluster, of ioredis. */
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}
/**
 * A node that uses an existing ioredis client. There is no need to wait for a command that its
 * queue holds back: a late answer does no harm.
 */
export declare function ioredis(client: IoredisLike, name?: string): Node;
/** Whether it is a client of ioredis-mock, which has a method for each command, but no `call`. */
export declare function isMock(client: object): boolean;
/** What this package uses of a client of node-redis. */
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}
/** A node by a connected client of node-redis that the application has already. */
export declare function nodeRedis(client: NodeRedisLike, name?: string): Node;
/** What this package uses of a `RedisClient` of Bun. */
export interface BunRedisLike {
    send(command: string, args: string[]): Promise<unknown>;
}
/**
 * A node by a `RedisClient` of Bun. The client hides its `url`, so pass that as well: see
 * {@link Node.address}.
 */
export declare function bunRedis(client: BunRedisLike, name?: string | {
    readonly name?: string;
    readonly url?: string | undefined;
}): Node;
/** What this package uses of a `GlideClient`. */
export interface GlideLike {
    customCommand(args: string[]): Promise<unknown>;
}
/** A node by a `GlideClient` of Valkey GLIDE, and the configuration that it was created with. */
export declare function glide(client: GlideLike, configuration: object, name?: string): Node;
