import type { Node } from "../node.js";
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}
export declare function ioredis(client: IoredisLike, name?: string): Node;
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}
export declare function nodeRedis(client: NodeRedisLike, name?: string): Node;
