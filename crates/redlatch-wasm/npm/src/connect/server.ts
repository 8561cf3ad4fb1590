// The connections to one address, which all clients with the same settings share.
import { InvalidRequestError } from "../base/error.js";
import { warnOnce } from "../base/events.js";
import { nodeError, timeoutError } from "../base/node-error.js";
import type { Health } from "../base/node.js";
import type { ServerWatch } from "../nodes/server-watch.js";
import { withAdvice } from "./advice.js";
import { tls as loadTls } from "./builtins.js";
import { type Open, openAt } from "./connection.js";
import { Link } from "./link.js";
import type { Settings } from "./open.js";
import { type ConnectOptions, settingsOf, sharingKey } from "./options.js";
import { Sentinels } from "./sentinels.js";
import { Subscriber } from "./subscribe.js";
import type { Address, Place } from "./url.js";

/**
 * Warn when this many separate connections have the same address and user. Small hosting plans
 * allow only 30 connections.
 */
const MANY_CONNECTIONS = 20;

/** Keyed by `sharingKey`. A server lives for as long as a client or a socket refers to it. */
const servers = new Map<string, WeakRef<Server>>();

export function sharedServer(address: Address, options: ConnectOptions): Server {
    const key = sharingKey(address, options);
    const known = servers.get(key)?.deref();
    if (known && !known.isClosed) return known;

    const settings = settingsOf(address, options);
    if (settings.tls && options.tls) checkTls(options.tls);
    const server = new Server(address, settings);
    servers.set(key, new WeakRef(server));

    const alike = openServers().filter(({ account }) => account === server.account);
    if (alike.length >= MANY_CONNECTIONS) {
        warnOnce(
            `redlatch: ${MANY_CONNECTIONS} clients of ${address.name} cannot share a connection, because their password, \`tls\`, \`credentials\` or \`nodeTimeout\` differ; call \`connect\` once, and not for each request`,
        );
    }
    return server;
}

class Server implements Health {
    /** The address and the user. */
    readonly account: string;
    readonly link: Link;
    readonly watch: ServerWatch;
    readonly endsEachCommand = true;
    /** How many of its clients are not closed. */
    clients = 0;
    isClosed = false;
    readonly #settings: Settings;
    readonly #sentinels: Sentinels | undefined;
    readonly #open: Open;
    #subscribers: Subscriber[] = [];
    #connecting: Promise<boolean> | undefined;

    constructor({ address, auth, places, sentinels: group }: Address, settings: Settings) {
        this.account = `${auth.username}@${address}`;
        this.#settings = settings;
        this.#sentinels = group && new Sentinels(places, group.primary, group.auth, settings);
        this.#open = (signal, onStep) =>
            this.#sentinels?.open(signal, onStep) ??
            openAt(places[0] as Place, settings, signal, onStep);

        this.link = new Link(this.#open, group !== undefined);
        this.watch = this.link.watch;
        // End the subscriptions together with the link's connection, because its next connection
        // may lead to another server.
        this.link.onDisconnect = () => {
            for (const subscriber of this.#subscribers.splice(0)) subscriber.close();
        };
    }

    /** Returns a connection that has room for another subscription. */
    subscriber(): Subscriber {
        this.#subscribers = this.#subscribers.filter(({ isClosed }) => !isClosed);
        if (this.#subscribers.every(({ isFull }) => isFull)) {
            this.#subscribers.push(new Subscriber(this.#open));
        }
        return this.#subscribers.at(-1) as Subscriber;
    }

    async connect(): Promise<boolean> {
        if (this.link.isConnected) return true;

        this.#connecting ??= this.link.dialer.dial().finally(() => (this.#connecting = undefined));
        return this.#connecting;
    }

    isDown({ code }: { readonly code?: string | undefined }): boolean {
        return !this.link.isConnected || code === "ETIMEDOUT";
    }

    overtime(): number {
        return this.link.overtime();
    }

    timeoutError(): Error | undefined {
        const { step } = this.link.dialer;
        if (!step || this.link.isConnected) return undefined;

        return withAdvice(timeoutError(), step, this.#settings);
    }

    close(): void {
        this.isClosed = true;
        this.link.close();
        this.#sentinels?.close();
    }
}

/** Returns the servers that are in use, and forgets the others. */
function openServers(): Server[] {
    const open: Server[] = [];
    for (const [key, reference] of servers) {
        const server = reference.deref();
        if (server && !server.isClosed) open.push(server);
        else servers.delete(key);
    }
    return open;
}

function checkTls(tls: { readonly ca?: unknown }): void {
    // Check `ca` ourselves. `tls.createSecureContext` of Node.js 26 silently ignores a `ca` that is
    // not a certificate, such as a file name. It then trusts no server, and our error would advise
    // the user to pass `ca`, which they already did.
    const items = [tls.ca].flat();
    const isName = (it: unknown) => typeof it === "string" && it && !it.includes("-----BEGIN");
    const isOneLine = (it: unknown) => /^[^\n]*-----BEGIN.*-----END[^\n]*\s*$/.test(`${it}`);

    try {
        if (items.some(isName)) throw new Error("`ca` has no certificate");
        if (items.length > 0 && items.every(isOneLine)) {
            throw new Error("`ca` has lost its line breaks");
        }
        loadTls().createSecureContext(tls);
    } catch (error) {
        throw new InvalidRequestError(
            `the option \`tls\` is not valid: ${nodeError(error).message}; it takes the contents of files, with their line breaks, and not their names`,
        );
    }
}
