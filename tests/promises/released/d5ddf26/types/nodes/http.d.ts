import type { Signal } from "../node.js";
/** What this package reads of a `Response`. */
export interface ResponseLike {
    readonly status: number;
    readonly body?: unknown;
    text(): Promise<string>;
}
/** `fetch`, as this package calls it. */
export type FetchLike = (url: string, init: {
    method: "POST";
    headers: Record<string, string>;
    body: string;
    redirect: "manual";
    signal: Signal;
}) => Promise<ResponseLike>;
/** Where an HTTP proxy of a node is. */
export interface HttpOptions {
    /** The address of the proxy, without credentials in it. */
    readonly url: string | undefined;
    /** The name of the node in errors. Default: the host of the address. */
    readonly name?: string;
    /** Sends credentials even over plain HTTP, where everybody on the way can read them. */
    readonly insecure?: boolean;
    /** Used instead of the global `fetch`. */
    readonly fetch?: FetchLike;
}
