// Common first mistakes with an address: the errors of `connect` and of the command, which has
// those of the Rust client, and that their remedies work.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { after, describe, test } from "node:test";
import { connect } from "redlatch/connect";
import { startSentinel, useServers } from "../../../../tests/kit/fleet.js";
import { serve, startRelay } from "../../../../tests/kit/network.js";
import { CLI } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, run } from "../../../../tests/kit/processes.js";
import "./installed.js";

const HOST = "127.0.0.1";
const files = folder();
const newKey = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
for (const words of [
    `${newKey} -subj /CN=ca -keyout ca.key -out ca`,
    `${newKey} -subj /CN=other -keyout other.key -out other`,
    `${newKey} -subj /CN=server -keyout key -out cert -CA ca -CAkey ca.key
        -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE`,
]) {
    execFileSync("openssl", words.split(/\s+/), { cwd: files, stdio: "ignore" });
}
const [ca, cert, key] = ["ca", "cert", "key"].map((it) => readFileSync(`${files}/${it}`, "utf8"));
writeFileSync(`${files}/flat`, ca.replaceAll("\n", "\\n"));

async function startTls(asksClient) {
    const tlsPort = await port();
    const settings = `--tls-port ${tlsPort} --tls-auth-clients ${asksClient} --tls-cert-file ${files}/cert
        --tls-key-file ${files}/key --tls-ca-cert-file ${files}/ca`;
    await useServers(1, settings.split(/\s+/));
    return tlsPort;
}
const secure = await startTls("no");
const mutual = await startTls("yes");

const [open, guarded, full, old] = await useServers(4);
// A proxy changes the scripts on their way to this one.
await old.client.script("FLUSH");
await guarded.client.config("SET", "requirepass", "sesame");
await full.client.config("SET", "maxmemory", "1");

const { port: sentinel, close } = await startSentinel({ main: open.port });
after(close);

const silent = (t) => serve(t, () => {});
const proxy = async (t, server, settings) => (await startRelay(t, server.port, settings)).port;

/** Each has an address and options, the error of both clients, and what else the command says. */
const mistakes = {
    "redis:// to a TLS port that stays silent": async (t) => ({
        address: `redis://${HOST}:${await silent(t)}`,
        error: /waiting for the login \(if it expects TLS, use rediss:/,
    }),
    "rediss:// to a silent port": async (t) => ({
        address: `rediss://${HOST}:${await silent(t)}`,
        error: /waiting for TLS \(for a server without TLS, use redis:/,
    }),
    // Redis does this at `maxclients`.
    "rediss:// to a port that closes the handshake": async (t) => ({
        address: `rediss://${HOST}:${await serve(t, (socket) => socket.end().resume())}`,
        error: /full \(`maxclients`\), or a proxy .*; for a server without TLS/,
    }),
    "rediss:// to a port that resets the handshake": async (t) => ({
        address: `rediss://${HOST}:${await serve(t, (socket) => socket.once("data", () => socket.resetAndDestroy()))}`,
        error: /full \(`maxclients`\), or a proxy .*; for a server without TLS/,
    }),
    "?tls=true for a server without TLS": () => ({
        address: `redis://:sesame@${HOST}:${guarded.port}?tls=true`,
        options: { tls: { ca } },
        error: /the parameter `tls` in its address turns TLS on/,
        remedy: { address: `redis://localhost:${secure}?ssl=True` },
    }),
    "?ssl=true, which turns no check off": () => ({
        address: `redis://localhost:${secure}?ssl=true#insecure`,
        authority: "other",
        error: /authority/,
    }),
    "a self-signed chain": () => ({
        address: `rediss://localhost:${secure}`,
        authority: "other",
        error: /`tls: \{ ca \}`.*rejectUnauthorized.*impostor/,
        ofCommand: /SSL_CERT_FILE.*the command cannot/,
        remedy: { options: { tls: { rejectUnauthorized: false } }, authority: "ca" },
    }),
    "another name in the certificate": () => ({
        address: `rediss://${HOST}:${secure}`,
        options: { tls: { ca } },
        error: /servername/,
        ofCommand: /certificate's name as the host/,
        remedy: {
            options: { tls: { ca, servername: "localhost" } },
            ofCommand: `rediss://localhost:${secure}`,
        },
    }),
    "no client certificate": () => ({
        address: `rediss://localhost:${mutual}`,
        options: { tls: { ca } },
        error: /`tls: \{ cert, key \}`/,
        ofCommand: /client certificate: the command cannot/,
        remedy: { options: { tls: { ca, cert, key } }, ofCommand: false },
    }),
    "an authority without line breaks": () => ({
        address: `rediss://localhost:${secure}`,
        options: { tls: { ca: ca.replaceAll("\n", " ") } },
        authority: "flat",
        error: /line breaks/,
    }),
    "Azure's connection string": () => ({
        address: `localhost:${secure},password=sesame,ssl=True,abortConnect=False`,
        error: /connection string.*rediss:\/\/.*`:PASSWORD@HOST:PORT`/,
    }),
    "a dummy user": () => ({
        address: `redis://h:sesame@${HOST}:${guarded.port}`,
        error: /no such user, write only `:PASSWORD@HOST`/,
        remedy: { address: `redis://:sesame@${HOST}:${guarded.port}` },
    }),
    'the password "password" for a server without one': () => ({
        address: `redis://:password@${HOST}:${open.port}`,
        error: /correct the user and the password/,
    }),
    "protected mode": async (t) => ({
        address: `redis://${HOST}:${await proxy(t, open, { localAddress: "127.0.0.2" })}/2`,
        error: /protected mode.*give the server a password/,
    }),
    "a sentinel's address": () => ({
        address: `redis://${HOST}:${sentinel}`,
        error: /is a sentinel.*redis\+sentinel:/,
        remedy: { address: `redis+sentinel://${HOST}:${sentinel}/main` },
    }),
    "a sentinel's address with a database": () => ({
        address: `redis://${HOST}:${sentinel}/2`,
        error: /is a sentinel.*redis\+sentinel:/,
    }),
    "a sentinel's address with the primary's password": () => ({
        address: `redis://:sesame@${HOST}:${sentinel}`,
        error: /is a sentinel.*redis\+sentinel:/,
    }),
    "sentinels on a TLS port that stays silent": async (t) => ({
        address: `redis+sentinel://${HOST}:${await silent(t)}/main`,
        error: /waiting for .*if it expects TLS, use rediss\+sentinel:/,
    }),
    "a dummy user behind sentinels": () => ({
        address: `redis+sentinel://h:sesame@${HOST}:${sentinel}/main`,
        error: /no such user, write only `:PASSWORD@HOST`/,
    }),
    "a cluster on a TLS port that stays silent": async (t) => ({
        address: `redis+cluster://${HOST}:${await silent(t)}`,
        error: /install ioredis/,
        ofCommand: /waiting for .*if it expects TLS, use rediss\+cluster:/,
    }),
    // A server that does not know PXAT stands in for it. The wait would outlast the test.
    "Redis 6.0": async (t) => ({
        address: `redis://${HOST}:${await proxy(t, old, { onRequest: (it) => it.toString().replaceAll("PXAT", "PXAX") })}`,
        wait: 3_600_000,
        error: /Redis 6.2 or later.*plain dialect/,
        remedy: { options: { plain: true }, flags: ["--plain"] },
    }),
    "a full server": () => ({
        address: `redis://${HOST}:${full.port}`,
        error: /OOM.*the fence of each name/,
    }),
};

describe("mistakes", { concurrency: true }, () => {
    for (const [name, make] of Object.entries(mistakes)) {
        test(name, async (t) => {
            const { error, ofCommand = error, remedy, ...use } = await make(t);
            const messages = await Promise.all([lockInNode(name, use), lockInShell(name, use)]);
            t.diagnostic(`${name}\n${messages.join("\n")}`);
            assert.match(messages[0], error);
            assert.match(messages[1], ofCommand);
            assert.doesNotMatch(
                messages.join(),
                /sesame|nodeTimeout|node_timeout|number of the database/,
            );
            if (!remedy) return;

            const cured = { ...use, ...remedy };
            assert.equal(await lockInNode(name, cured), "locked");
            const address = remedy.ofCommand ?? cured.address;
            if (address) assert.equal(await lockInShell(name, { ...cured, address }), "locked");
        });
    }
});

async function lockInNode(name, { address, options, wait = 0 }) {
    try {
        const redlatch = await connect(address, { nodeTimeout: 5000, wait, ...options });
        return await redlatch.using(name, 600_000, () => "locked");
    } catch (error) {
        return error.message;
    }
}

async function lockInShell(name, { address, authority = "ca", wait = 0, flags = [] }) {
    const env = { REDLATCH_NODES: address, SSL_CERT_FILE: `${files}/${authority}` };
    const args = ["run", "--config=/dev/null", "--node-timeout=5s", `--wait=${wait}ms`, ...flags];
    const { code, log } = await run(CLI, [...args, name, "--", "/bin/true"], {
        env,
    });
    return code === 0 ? "locked" : log.trim().split("\n").at(-1);
}
