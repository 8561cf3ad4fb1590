/**
 * Whether this is a runtime like Cloudflare Workers: requests share memory, but not promises or
 * connections, and the timers of a request end with it. @internal
 */
export function hasIsolatedRequests(): boolean {
    return "WebSocketPair" in globalThis || "EdgeRuntime" in globalThis;
}
