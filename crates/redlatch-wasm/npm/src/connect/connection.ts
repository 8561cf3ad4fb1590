// One socket, and its in-flight commands. It never reconnects.
import { NodeError } from "../base/error.js";
import { nodeError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { placeOf } from "../nodes/address.js";
import { corkOf } from "../nodes/cork.js";
import { Parser, encodeCommand, refuse } from "../nodes/resp-codec.js";
import type { OnStep } from "./advice.js";
import { type Socket, isNode, net, tls } from "./builtins.js";
import { type Settings, open } from "./open.js";
import { within } from "./ticks.js";
import type { Place } from "./url.js";

/**
 * The timeout for a DNS lookup. It is long, because a resolver waits 5 s before it queries its
 * second name server.
 */
const LOOKUP_MS = 12_000;

/**
 * All connections can share one read buffer, because a parser copies an incomplete reply before the
 * next read.
 */
const READ_BUFFER = new Uint8Array(65_536);

const TCP_OPTIONS = {
    noDelay: true,
    // Send keepalives, because load balancers and NAT drop a connection that is idle for minutes.
    keepAlive: true,
    keepAliveInitialDelay: 30_000,
    // Allow more time for each IP address. By default, Node.js gives each address of a host but the
    // last only 500 ms to connect, so a distant server may never be reached. See
    // `net.getDefaultAutoSelectFamilyAttemptTimeout()` in Node.js 26.
    autoSelectFamilyAttemptTimeout: 750,
};

/** Opens a connection to a node. The signal cancels the attempt, but not an open connection. */
export type Open = (signal: AbortSignal, onStep?: OnStep) => Promise<Connection>;

export function openAt(
    place: Place,
    settings: Settings,
    signal: AbortSignal,
    onStep?: OnStep,
): Promise<Connection> {
    return open(() => new Connection(place, settings.tls), settings, signal, onStep);
}

export class Connection {
    /** The host and port, or the path. */
    readonly name: string;
    /** Why the connection has ended. */
    error: NodeError | undefined;
    /** Receives all replies except those to `query`. If it throws, the connection is closed. */
    onReply: (reply: Reply | NodeError) => void = refuse;
    readonly #place: Place;
    readonly #tlsOptions: object | undefined;
    /**
     * The socket below any TLS layer. `reset` needs it, because a TLS stream cannot send a TCP
     * reset.
     */
    readonly #socket: Socket;
    #stream: Socket;
    readonly #parser = new Parser([]);
    readonly #onEnd: ((error: NodeError) => void)[] = [];
    /** The callbacks for the replies to `query`. */
    readonly #callbacks: ((reply: Reply | NodeError) => void)[] = [];
    /** Buffered commands that will share one write. Set only while the connection is corked. */
    #unsent: string | undefined;
    #waitingBytes = 0;
    readonly #output = {
        encrypted: false,
        cork: () => (this.#unsent ??= ""),
        uncork: () => this.#flush(),
    };
    readonly #beforeWrite = corkOf({ stream: this.#output });

    /** Starts connecting. */
    constructor(place: Place, tlsOptions: object | undefined) {
        this.name = placeOf(place);
        this.#place = place;
        this.#tlsOptions = tlsOptions;

        // `onread` is faster than the event `data`, which it replaces, but we use it only in
        // Node.js. Bun 1.2 to 1.4.0 never fills the buffer, so we would parse bytes that no server
        // has sent (oven-sh/bun#33382). Deno throws before 2.8.0, which adds `useUserBuffer`
        // (denoland/deno#34164).
        const usesOnRead = !tlsOptions && isNode();
        const callback = (length: number): void => this.#receive(READ_BUFFER.subarray(0, length));
        this.#socket = net().connect({
            ...place,
            ...("host" in place && TCP_OPTIONS),
            ...(usesOnRead && { onread: { buffer: READ_BUFFER, callback } }),
        });
        // Don't read until TLS starts. Deno 2.6 and earlier cannot begin TLS on a socket that has
        // begun to read. The handshake would fail with "Client network socket disconnected": see
        // denoland/deno#27087.
        if (tlsOptions) this.#socket.pause();
        this.#stream = this.#own(this.#socket);
    }

    /**
     * Returns `true` if the write buffer is not empty, and has the same size as at the last call.
     * `Link` resets such a connection if it is unresponsive, because buffered bytes keep the
     * process alive.
     */
    isClogged(): boolean {
        const before = this.#waitingBytes;
        this.#waitingBytes = this.#stream.writableLength;
        return before > 0 && before === this.#waitingBytes;
    }

    /** Waits for the TCP and TLS handshakes, up to `timeout` ms each. */
    async establish(timeout: number, onStep: OnStep): Promise<void> {
        const host = "host" in this.#place ? this.#place.host : undefined;
        const servername = host && !net().isIP(host) ? host : undefined;

        const connected = this.#event("connect");
        if (servername) {
            onStep("lookup");
            const resolved = Promise.race([this.#event("lookup"), connected]);
            await within(LOOKUP_MS, resolved);
        }
        onStep("connection");
        await within(timeout, connected);

        if (this.#tlsOptions) {
            onStep("tls");
            const options = { host, servername, ...this.#tlsOptions, socket: this.#socket };
            this.#stream = this.#own(tls().connect(options));
            this.#output.encrypted = true;
            await within(timeout, this.#event("secureConnect"));
        }
        this.#stream.on("data", (bytes) => this.#receive(bytes));
    }

    /**
     * Sends commands in one round trip, while no others are pending. Resolves to their replies,
     * with errors that contain none of the `secrets`. If the connection ends first, the remaining
     * commands get the connection's error.
     */
    async query(commands: string[][], secrets: string[] = []): Promise<(Reply | NodeError)[]> {
        this.#parser.secrets = secrets;
        const replies = commands.map(
            (args) =>
                new Promise<Reply | NodeError>((resolve) => {
                    this.#callbacks.push(resolve);
                    this.onEnd(resolve);
                    this.write(args);
                }),
        );

        // Stop redacting afterwards. Later errors cannot contain the password, and redacting a
        // short password would garble them.
        return Promise.all(replies).finally(() => (this.#parser.secrets = []));
    }

    /** Sends a command, whose reply goes to `onReply`. */
    write(args: readonly string[]): void {
        if (this.error) return;

        this.#beforeWrite(args);
        if (this.#unsent === undefined) this.#stream.write(encodeCommand(args));
        else this.#unsent += encodeCommand(args);
    }

    /** Writes the buffered commands now. Later commands are still buffered. */
    flush(): void {
        if (!this.#unsent) return;

        this.#flush();
        this.#output.cork();
    }

    /** Calls `listener` when the connection ends, or immediately if it has already ended. */
    onEnd(listener: (error: NodeError) => void): void {
        if (this.error) listener(this.error);
        else this.#onEnd.push(listener);
    }

    /**
     * Resets the connection, which discards the data that the kernel has not delivered. With a
     * plain `close`, the kernel would keep retransmitting, and an acquire could arrive seconds
     * after its release was sent on another connection.
     */
    reset(error: NodeError): void {
        if (this.error) return;

        const isOpen = !this.#socket.connecting && !this.#stream.writableEnded;
        try {
            if (isOpen) this.#socket.resetAndDestroy();
        } catch {
            // A Unix socket has no reset, and needs none.
            //
            // Deno lacks `resetAndDestroy` before 2.7.14 (denoland/deno#33415). Bun before 1.4.0
            // has it, but closes as usual (oven-sh/bun#31155). So in those versions, an acquire can
            // still arrive after its release: see "Late acquires" in docs/limits.md.
        }
        this.close(error);
    }

    close(error = new NodeError("the client has closed the connection")): void {
        if (this.error) return;

        this.error = error;
        this.#stream.destroy();
        this.#socket.destroy();
        for (const listener of this.#onEnd.splice(0)) listener(error);
    }

    #own(socket: Socket): Socket {
        const closed = (): NodeError =>
            new NodeError("the server has closed the connection", "ECONNRESET");

        socket.unref();
        // Call `unref` again once connected. Node.js 26 makes a new handle for each address of a
        // host that it tries, and the new handle loses the `unref` (`kReinitializeHandle` in
        // `lib/net.js`). The socket would otherwise keep the process alive.
        socket.on("connect", () => socket.unref());
        socket.on("end", () => this.reset(closed()));
        socket.on("close", () => this.close(closed()));
        // Report the last inner error of an `AggregateError`. If all addresses of a host fail,
        // Node.js 26 emits one without a message (`internalConnectMultiple` in `lib/net.js`), so
        // the user would not learn the reason.
        return socket.on("error", (error) =>
            this.close(nodeError((error as AggregateError).errors?.at(-1) ?? error)),
        );
    }

    #event(name: string): Promise<unknown> {
        return new Promise((resolve, reject) => {
            this.#stream.on(name, resolve);
            this.onEnd(reject);
        });
    }

    #flush(): void {
        const text = this.#unsent;
        this.#unsent = undefined;
        if (text && !this.error) this.#stream.write(text);
    }

    #receive(bytes: Uint8Array): void {
        try {
            this.#parser.push(bytes);
            while (!this.error) {
                const reply = this.#parser.next();
                if (reply === undefined) return;
                (this.#callbacks.shift() ?? this.onReply)(reply);
            }
        } catch (error) {
            this.reset(nodeError(error));
        }
    }
}
