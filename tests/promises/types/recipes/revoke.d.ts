import type { Client } from "../client/client.js";
export declare function revoke(redlatch: Client, resources: string | readonly string[], options?: {
    now?: boolean;
    foreign?: boolean;
}): Promise<boolean>;
