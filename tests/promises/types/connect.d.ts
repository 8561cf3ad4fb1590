import { type ConnectOptions } from "./connect/options.js";
import { Redlatch } from "./index.js";
export type { Binding, ConnectOptions, Credentials } from "./connect/options.js";
export interface ConnectedRedlatch extends Redlatch {
    close(): Promise<void>;
}
export declare function connect(addresses: string | readonly string[] | undefined, options?: ConnectOptions): Promise<ConnectedRedlatch>;
