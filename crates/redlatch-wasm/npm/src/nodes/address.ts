// The address of a node, as `Endpoint::address` of the Rust driver formats it. Clients that format
// it differently would mistake equal node lists for different lists.
import { InvalidRequestError } from "../base/error.js";

/** A server as the libraries take it: a URL, `HOST:PORT`, a port, or its parts. @internal */
export type Server = string | number | { host?: string; port?: number; path?: string };

/** Returns the address of a server, a cluster, or the `primary` of these sentinels. @internal */
export function addressOf(
    servers: readonly Server[] | undefined,
    database?: number | string,
    primary?: string,
): string | undefined {
    const places = servers?.map(placeOf).sort().join();
    return places && [places, primary, Number(database)].filter(Boolean).join("/");
}

/** Returns the address in a URL, without its credentials. @internal */
export function addressOfUrl(url: string): string | undefined {
    const [, socket] = /^[\w+]*unix:\/\/([^?]*)/.exec(url) ?? [];
    return socket ?? addressOf([url], /\/(\d+)(\?|$)/.exec(url)?.[1]);
}

/**
 * Throws if a URL names another database than the one that its library has `used`. Other clients of
 * the same URL would lock there. @internal
 */
export function checkDatabase(urls: readonly unknown[], used: number | string | undefined): void {
    const database = Number(used ?? 0);
    for (const url of urls.filter((url) => typeof url === "string")) {
        const numbers = /(?:^\w+:\/\/[^/?]+\/|[?&](?:db|database|dbindex)=)(\d+)(?=$|[?&#])/gi;
        const other = [...url.matchAll(numbers)].find(([, named]) => Number(named) !== database);
        if (!other) continue;

        throw new InvalidRequestError(
            `the address names database ${other[1]}, but its library ignores that, so Redlatch 0.2.0 locked in database ${database}; name only that one, because another would move your locks`,
        );
    }
}

/** Returns the database in the path of a URL. @internal */
export function databaseInPath(url: string | undefined): string | undefined {
    return /^\w+:\/\/[^/?]+\/(\d+)/.exec(url ?? "")?.[1];
}

/** Returns the host and port of a server, or its path. @internal */
export function placeOf(server: Server): string {
    if (typeof server === "number") return placeOf({ port: server });
    if (typeof server === "string") {
        const place = server.replace(/^.*(@|\/\/)/, "").replace(/[/?].*/, "");
        return /:\d+$/.test(place) ? place : `${place}:6379`;
    }

    const { host = "localhost", port = 6379, path } = server;
    if (path) return path;

    const isBareIpv6 = /^[^[]*:/.test(host);
    return `${isBareIpv6 ? `[${host}]` : host}:${port}`;
}

/**
 * Returns `true` for a loopback host. Expects the `hostname` of a `URL`, which normalizes forms
 * such as `127.1` and `LOCALHOST`.
 */
export function isLoopback(hostname: string): boolean {
    return /^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
}
