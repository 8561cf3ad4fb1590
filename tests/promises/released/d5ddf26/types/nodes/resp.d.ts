import type { Node } from "../node.js";
/** A connection that the application opened: a socket of `cloudflare:sockets` is one as it is. */
export interface Connection {
    readonly readable: {
        getReader(): {
            read(): Promise<{
                done: boolean;
                value?: Uint8Array | undefined;
            }>;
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
/** A node that speaks RESP, the protocol of Redis. */
export interface RespOptions {
    /** Opens a connection: with `connect` of `cloudflare:sockets`, or `Deno.connect`. */
    connect(): Connection | Promise<Connection>;
    /** The user. Default: `default`. */
    readonly user?: string;
    /** Sent over the connection that `connect` opens: encrypt it if others can read it. */
    readonly password?: string;
    /** The name of the node in errors. */
    readonly name?: string;
    /** Where `connect` leads, as `HOST:PORT`. See {@link Node.address}. */
    readonly address?: string;
}
/**
 * A node by connections that the application opens, one for each command: on workers, connections
 * cannot be shared between requests.
 */
export declare function resp(options: RespOptions | RespOptions["connect"]): Node;
