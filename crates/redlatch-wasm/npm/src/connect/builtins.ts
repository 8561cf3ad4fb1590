// The parts of `node:net` and `node:tls` that connections use. `module/builtins.ts` says why they
// are loaded in this way.
import { hasIsolatedRequests } from "../base/runtime.js";

export interface Socket {
    readonly connecting: boolean;
    readonly writableEnded: boolean;
    readonly writableLength: number;
    on(event: "data", listener: (bytes: Uint8Array) => void): this;
    on(event: string, listener: (error?: unknown) => void): this;
    write(text: string): void;
    pause(): void;
    unref(): void;
    destroy(): void;
    resetAndDestroy(): void;
}

interface Tls {
    connect(options: object): Socket;
    createSecureContext(options: object): unknown;
}

interface Net {
    connect(options: object): Socket;
    isIP(host: string): number;
}

declare const process: {
    readonly versions: object;
    getBuiltinModule(name: string): unknown;
};

/** Returns `true` if the runtime has sockets that outlive a request. */
export function hasSockets(): boolean {
    if (hasIsolatedRequests()) return false;

    try {
        return typeof net().connect === "function";
    } catch {
        return false;
    }
}

export function net(): Net {
    return process.getBuiltinModule("node:net") as Net;
}

export function tls(): Tls {
    return process.getBuiltinModule("node:tls") as Tls;
}

/** Returns `true` in Node.js itself, as opposed to a runtime that only provides its modules. */
export function isNode(): boolean {
    return !("bun" in process.versions || "deno" in process.versions);
}
