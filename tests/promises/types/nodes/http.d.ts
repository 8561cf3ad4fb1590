import type { Signal } from "../base/node.js";
export interface ResponseLike {
    readonly status: number;
    readonly body?: unknown;
    text(): Promise<string>;
}
export type FetchLike = (url: string, init: {
    method: "POST";
    headers: Record<string, string>;
    body: string;
    redirect: "manual";
    signal: Signal;
}) => Promise<ResponseLike>;
export interface HttpOptions {
    readonly url: string | undefined;
    readonly name?: string;
    readonly insecure?: boolean;
    readonly fetch?: FetchLike;
}
