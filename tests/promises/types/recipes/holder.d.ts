import type { Client } from "../client/client.js";
export declare function announce(redlatch: Client, name: string): Promise<void>;
export interface Holder {
    readonly name: string;
    readonly since?: Date;
}
export declare function holder(redlatch: Client, resource: string): Promise<Holder | undefined>;
