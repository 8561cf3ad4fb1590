// Serves the REST API of Upstash for a local Redis, to develop a Worker without an account:
//
//     node node_modules/redlatch/proxy.js [REDIS_PORT] >> .dev.vars
//
// It prints the variables that `upstashFromEnv` reads. A later line of `.dev.vars` overrides an
// earlier one. The token is random. It serves `connect`, edge Rust's `Upstash` and
// `@upstash/redis`, but refuses transactions, and replies that are deeply nested or over 64 KiB.
import { randomBytes, timingSafeEqual } from "node:crypto";
import { createServer } from "node:http";
import { connect } from "node:net";
import { Duplex } from "node:stream";
import { json } from "node:stream/consumers";
import { resp } from "redlatch";

const MAX_BODY_BYTES = 2 ** 24;
const TIMEOUT_MS = 10_000;
/** These would answer OK and have no effect, because each command has its own connection. */
const CONNECTION_COMMANDS = /^(auth|hello|monitor|multi|[ps]?subscribe|select|watch)$/i;

const [port = "6379", ...others] = process.argv.slice(2);
if (others.length > 0 || !/^[1-9]\d*$/.test(port) || Number(port) > 65_535) {
    console.error("usage: proxy.js [REDIS_PORT] >> .dev.vars");
    process.exit(2);
}
const redis = resp(() => Duplex.toWeb(connect(Number(port), "127.0.0.1")));
// Any page in a browser can reach the loopback address, so the token must not be a known one.
const token = randomBytes(16).toString("hex");

const server = createServer(async (request, response) => {
    const [status, body] = await answer(request).catch(() => [400, { error: "ERR invalid JSON" }]);
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
});
// Closing an idle connection could meet a request on it.
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => {
    const { address, port: httpPort } = server.address();
    const url = `http://${address}:${httpPort}`;
    // The file may not end with a line break.
    console.log(`\nUPSTASH_REDIS_REST_URL=${url}\nUPSTASH_REDIS_REST_TOKEN=${token}`);
    console.error(`redlatch: ${url} serves the Redis at 127.0.0.1:${port}; start or restart wrangler`);
});

async function answer(request) {
    const { url, headers } = request;
    const [given, expected] = [headers.authorization ?? "", `Bearer ${token}`].map((it) => Buffer.from(it));
    if (given.length !== expected.length || !timingSafeEqual(given, expected))
        return [401, { error: "WRONGPASS invalid token; each start of the proxy prints a new one" }];
    if (url !== "/" && url !== "/pipeline") return [404, { error: "ERR there are only / and /pipeline" }];
    if (!(Number(headers["content-length"]) <= MAX_BODY_BYTES))
        return [413, { error: "ERR the body needs a Content-Length of at most 16 MiB" }];
    const { "upstash-encoding": encoding, "upstash-response-format": format = "json" } = headers;
    if (encoding !== undefined && encoding !== "base64") return [400, { error: "ERR the only Upstash-Encoding is base64" }];
    if (format !== "json") return [400, { error: "ERR the only Upstash-Response-Format is json" }];

    const [body, signal] = [await json(request), AbortSignal.timeout(TIMEOUT_MS)];
    const commands = url === "/" ? [body] : body;
    // Before any command runs: those after a refused `SELECT` would use the wrong database.
    const refusal = commands.map(refusalOf).find(Boolean);
    if (refusal) return [400, { error: refusal }];

    const results = [];
    // One after the other, because each command has its own connection.
    for (const command of commands) {
        try {
            const reply = await redis.send(command.map(String), { signal });
            // @upstash/redis decodes an "OK" only inside an array.
            results.push({ result: reply === "OK" ? reply : encode(reply, encoding) });
        } catch ({ message }) {
            results.push({ error: message });
        }
    }
    return url === "/" ? ["error" in results[0] ? 400 : 200, results[0]] : [200, results];
}

function refusalOf(command) {
    if (command.length === 0 || command.some((it) => typeof it === "object"))
        return "ERR a command must be a list of strings, numbers and booleans";
    if (CONNECTION_COMMANDS.test(command[0])) return `ERR the local proxy does not support ${command[0]}`;
}

function encode(reply, encoding) {
    if (Array.isArray(reply)) return reply.map((item) => encode(item, encoding));
    if (typeof reply === "number" && !Number.isSafeInteger(reply))
        throw new Error("ERR the command has run, but its result is too large for a JavaScript number");
    return encoding && typeof reply === "string" ? Buffer.from(reply).toString(encoding) : reply;
}
