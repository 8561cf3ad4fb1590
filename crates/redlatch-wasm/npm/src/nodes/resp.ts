// The adapter for sockets that the application opens.
import { InvalidRequestError, NodeError } from "../base/error.js";
import { warnOnce } from "../base/events.js";
import { nodeError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import { encode } from "../base/text.js";
import { type Channel, type Connection, channelOf } from "./channel.js";
import { Parser, encodeCommand } from "./resp-codec.js";

export type { Connection };

/** A node that speaks RESP, the protocol of Redis. */
export interface RespOptions {
    /** Opens a connection: with `connect` of `cloudflare:sockets`, or `Deno.connect`. */
    connect(): Connection | Promise<Connection>;
    /** The user. Default: `default`. */
    readonly user?: string;
    /** Sent over the connection that `connect` opens, so use TLS if others can read the traffic. */
    readonly password?: string;
    /** The name of the node in errors. */
    readonly name?: string;
    /** The server that `connect` connects to, as `HOST:PORT`. See {@link Node.address}. */
    readonly address?: string;
}

/**
 * Creates a node that opens a connection for each command, and locks in database 0. It is for
 * sockets that only the application can open. For an address, `connect` is much faster.
 */
export function resp(options: RespOptions | RespOptions["connect"]): Node {
    const { connect, user, password, name, address, ...others }: RespOptions =
        typeof options === "function" ? { connect: options } : options;

    if (typeof options === "string") {
        throw new InvalidRequestError("pass an address to `connect` of `redlatch/connect`");
    }
    for (const option of Object.keys(others)) {
        warnOnce(
            `redlatch: \`resp\` has no option \`${option}\`, and always locks in database 0; \`connect\` of \`redlatch/connect\` takes a whole address`,
        );
    }
    if (user !== undefined && password === undefined) {
        throw new InvalidRequestError("a user of Redis has a password");
    }

    const users = user === undefined ? [] : [user];
    const auth = password === undefined ? [] : [["AUTH", ...users, password]];
    const secrets = password === undefined ? [] : [password];

    return {
        ...(name === undefined ? {} : { name }),
        address,
        prefersHashes: true,
        // Each command opens a socket, which in a Worker competes with HTTP requests (see "Six
        // connections" in pipeline.ts). So waiters must poll as rarely as over HTTP.
        isHttp: hasIsolatedRequests(),
        async send(args, { signal }) {
            try {
                const parser = new Parser(secrets);
                return await exchange(connect, [...auth, args], parser, signal as Signal);
            } catch (error) {
                throw nodeError(error, secrets);
            }
        },
        async subscribe(name, listener, subscription) {
            const channel = channelOf(await connect());
            const parser = new Parser(secrets);
            if (subscription.signal.aborted) return channel.close();

            subscription.signal.addEventListener("abort", () => channel.close());
            await converse(channel, [...auth, ["SUBSCRIBE", name]], parser);

            const receive = async (): Promise<never> => {
                for (;;) {
                    // Redis sends `["message", channel, text]`.
                    const message = (await nextReply(channel, parser)) as Reply[];
                    listener(`${message[2]}`);
                }
            };
            receive().catch(() => subscription.abort());
        },
    };
}

/** Sends all commands, and resolves to the last reply. Rejects at the first error reply. */
async function exchange(
    connect: RespOptions["connect"],
    commands: string[][],
    parser: Parser,
    signal: Signal,
): Promise<Reply> {
    if (signal.aborted) throw signal.reason;

    let onAbort = (): void => {};
    const aborted = new Promise<never>((_, reject) => {
        onAbort = () => reject(signal.reason);
    });
    signal.addEventListener("abort", onAbort, { once: true });

    let channel: Channel | undefined;
    let isOver = false;
    const talk = async (): Promise<Reply> => {
        channel = channelOf(await connect());
        // The caller aborted while the connection was being opened, so close it.
        if (isOver) channel.close();
        return converse(channel, commands, parser);
    };

    try {
        return await Promise.race([talk(), aborted]);
    } finally {
        isOver = true;
        signal.removeEventListener("abort", onAbort);
        channel?.close();
    }
}

async function converse(channel: Channel, commands: string[][], parser: Parser): Promise<Reply> {
    channel.write(encode(commands.map(encodeCommand).join("")));

    let last: Reply = null;
    for (const _command of commands) last = await nextReply(channel, parser);
    return last;
}

async function nextReply(channel: Channel, parser: Parser): Promise<Reply> {
    for (;;) {
        const reply = parser.next();
        if (reply instanceof NodeError) throw reply;
        if (reply !== undefined) return reply;

        const bytes = await channel.read();
        if (bytes === undefined) throw new NodeError("the connection was closed");
        parser.push(bytes);
    }
}
