import type { Node } from "../base/node.js";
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
export interface RespOptions {
    connect(): Connection | Promise<Connection>;
    readonly user?: string;
    readonly password?: string;
    readonly name?: string;
    readonly address?: string;
}
export declare function resp(options: RespOptions | RespOptions["connect"]): Node;
