import type { Node } from "../base/node.js";
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}
type Ioredis4 = {
    defineCommand: unknown;
};
export declare function ioredis(client: IoredisLike | Ioredis4, name?: string): Node;
export declare function isMock(client: object): boolean;
