import type { Node } from "../base/node.js";
export interface GlideLike {
    customCommand(args: string[]): Promise<unknown>;
}
export declare function glide(client: GlideLike, configuration: object, name?: string): Node;
