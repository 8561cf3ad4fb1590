import type { ClientOptions } from "../base/options.js";
export interface ConnectOptions extends ClientOptions {
    readonly tls?: object | undefined;
    readonly credentials?: ((node: string) => Credentials | Promise<Credentials>) | undefined;
    readonly token?: string | undefined;
    readonly binding?: Binding | readonly (Binding | undefined)[] | undefined;
    readonly allowsBatches?: boolean;
}
export type Binding = {
    connect(address: string): unknown;
} | {
    fetch(url: string, init: never): unknown;
};
export interface Credentials {
    readonly username?: string | undefined;
    readonly password: string;
}
