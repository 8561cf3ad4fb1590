import type { ClientOptions } from "./base/options.js";
import { Redlatch } from "./index.js";
export interface ConnectOptions extends ClientOptions {
    readonly tls?: object | undefined;
    readonly credentials?: ((node: string) => Credentials | Promise<Credentials>) | undefined;
    readonly allowsBatches?: boolean;
}
export interface Credentials {
    readonly username?: string | undefined;
    readonly password: string;
}
export interface ConnectedRedlatch extends Redlatch {
    close(): Promise<void>;
}
export declare function connect(addresses: string | readonly string[] | undefined, options?: ConnectOptions): Promise<ConnectedRedlatch>;
