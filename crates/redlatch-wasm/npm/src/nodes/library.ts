// Recognizes the clients of Redis libraries, to say which adapter they need.
import { InvalidRequestError } from "../base/error.js";

/** Throws if `client` comes from a known library. Anything else may be the application's mock. */
export function refuseLibrary(caller: string, client: object): void {
    const [, name, wrapped] = libraryOf(client) ?? [];
    if (!name) return;
    throw new InvalidRequestError(
        `\`${caller}\` cannot use a client of ${name}; ` +
            `use \`new Redlatch([${wrapped}])\` of \`redlatch\``,
    );
}

/** Returns the property that identifies a client's library, its name, and how to wrap it. */
export function libraryOf(
    client: unknown,
): [property: string, name: string, wrapped: string] | undefined {
    // The order matters: a client may have the properties of later rows, too.
    const libraries: [string, string, string][] = [
        ["call", "ioredis", "ioredis(client)"],
        ["defineCommand", "ioredis-mock", "ioredis(client)"],
        ["customCommand", "GLIDE", "glide(client, configuration)"],
        ["send_command", "node-redis 3 (upgrade it first)", "nodeRedis(client)"],
        ["sendCommand", "node-redis", "nodeRedis(client)"],
        ["onconnect", "Bun", "bunRedis(client, { url })"],
        ["evalsha", "@upstash/redis", "upstash(client)"],
    ];
    return libraries.find(([property]) => property in Object(client));
}
