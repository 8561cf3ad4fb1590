// Reads and writes a connection that consists of web streams.
import { ignore } from "../base/abort.js";
import { NodeError } from "../base/error.js";

/** A connection that the application opened. A `cloudflare:sockets` socket needs no wrapper. */
export interface Connection {
    readonly readable: {
        getReader(): {
            read(): Promise<{ done: boolean; value?: Uint8Array | undefined }>;
            cancel(reason?: unknown): Promise<void>;
        };
    };
    readonly writable: {
        getWriter(): {
            write(bytes: Uint8Array): Promise<void>;
            abort(reason?: unknown): Promise<void>;
        };
    };
    close?(): unknown;
}

/** @internal */
export interface Channel {
    /** In a Worker, a promise that rejects with the error if the connection fails to open. */
    readonly opened: unknown;
    /** Resolves to the next bytes, or to `undefined` at EOF. */
    read(): Promise<Uint8Array | undefined>;
    write(bytes: Uint8Array): void;
    close(): void;
}

/** @internal */
export function channelOf(connection: Connection & { readonly opened?: unknown }): Channel {
    if (typeof connection.readable?.getReader !== "function") {
        throw new NodeError(
            "`connect` must return web streams; for a socket of Node, wrap it: `Duplex.toWeb(socket)`",
        );
    }

    const { opened } = connection;
    const reader = connection.readable.getReader();
    const writer = connection.writable.getWriter();
    return {
        opened,

        async read() {
            // Await `opened` first, for its error. If a socket cannot connect, workerd 1.20260426
            // gives the error to `opened`, and a read would say only "Stream was cancelled"
            // (`handleProxyError` in `api/sockets.c++`).
            if (opened) await opened;
            const { value } = await reader.read();
            return value;
        },

        write(bytes) {
            // Ignore a write error: reading then fails too, and reports the error.
            writer.write(bytes).catch(ignore);
        },

        close() {
            const endStreams = () => Promise.allSettled([reader.cancel(), writer.abort()]);
            const close = async () => connection.close?.();

            // In a Worker, close the socket before ending its streams. workerd 1.20260426 drops a
            // connection only after `Socket::close` has flushed and ended its streams
            // (`api/sockets.c++`). If we ended them first, the socket would stay open until the
            // invocation ends.
            if (opened) return void close().then(endStreams, endStreams);

            void endStreams();
            // Ignore errors from `close`. In Deno 2.9, cancelling the reader has closed the
            // connection (`readableStreamForRidUnrefable` in `ext/web/06_streams.js`). `close` then
            // throws `BadResource`, which would be an unhandled rejection.
            close().catch(ignore);
        },
    };
}
