import type { Node } from "../base/node.js";
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}
type NodeRedisRouter = {
    masters: unknown;
} | {
    commandOptions: unknown;
};
export declare function nodeRedis(client: NodeRedisLike | NodeRedisRouter, name?: string): Node;
