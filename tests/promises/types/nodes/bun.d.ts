import type { Node } from "../base/node.js";
export interface BunRedisLike {
    send(command: string, args: string[]): Promise<unknown>;
}
export declare function bunRedis(client: BunRedisLike, name?: string | {
    readonly name?: string;
    readonly url?: string | undefined;
}): Node;
