// The manual's advice for managed services, with local servers in their place: each address of the
// table in docs/nodes.md, and the options of ioredis for a cluster with TLS.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { checkServerIdentity } from "node:tls";
import { Cluster } from "ioredis";
import { Redlatch, ioredis } from "redlatch";
import { connect } from "redlatch/connect";
import { startCluster, useServers } from "../../../../tests/kit/fleet.js";
import { CLI, fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, run, until } from "../../../../tests/kit/processes.js";
import "./installed.js";

const HOST = "localhost";
const IP = "127.0.0.1";
const USER = "locker";
// Access keys in Base64 have these characters.
const PASSWORD = "se/sa+me=";
const TTL = 600_000;
const patience = { nodeTimeout: 60_000, wait: 120_000 };

const read = (page) => readFileSync(fromRoot(`docs/${page}`), "utf8");
const evaluate = (code) => new Function(`return ${code}`)();

const [section] = read("nodes.md").match(/### Managed services[^]*?(?=\n#|$)/);
const [_head, _rule, ...rows] = section.match(/^\|.*/gm);
const providers = rows.map((row) => ({
    name: row.split("|")[1].trim(),
    addresses: row.match(/[a-z+]+:\/\/[^` ]+(?=`)/g) ?? [],
    unchecked: row.match(/`(tls: \{ rejectUnauthorized.*?)`/)?.[1],
}));

const files = folder();
createCertificate("ca");
createCertificate("selfSigned");
createCertificate("name", `DNS:${HOST}`);
createCertificate("ip", `IP:${IP}`);
const ca = readFileSync(`${files}/ca`, "utf8");

const [named, numbered, selfSigned, cluster] = await Promise.all([
    startServer("name"),
    startServer("ip"),
    startServer("selfSigned"),
    startTlsCluster(),
]);

test("the table has an address for each provider", () => {
    const names = `Aiven Azure DigitalOcean ElastiCache Fly Heroku MemoryDB Memorystore Railway
        Redis.Cloud Tair Upstash`;
    const listed = providers.map(({ name }) => name).join();
    for (const name of names.split(/\s+/)) assert.match(listed, new RegExp(name));
    for (const { name, addresses } of providers) assert.notEqual(addresses.length, 0, name);
});

for (const { name, addresses, unchecked } of providers) {
    for (const form of addresses) {
        test(`${name}: ${form}`, (t) => {
            if (unchecked) return checkSelfSigned(form, evaluate(`{ ${unchecked} }`));
            return form.includes("+cluster") ? checkCluster(t, form) : checkServer(form);
        });
    }
}

test("without `dnsLookup`, ioredis refuses the certificate of a cluster", async (t) => {
    const { dnsLookup: _, ...options } = tlsClusterOptions();
    await refusesCertificate(t, options);
});

test("a cluster that announces IP addresses works in the shell, and needs `servername` in ioredis", async (t) => {
    await announceIps(t);
    await refusesCertificate(t, tlsClusterOptions());
    const address = localAddress("rediss+cluster://:PASSWORD@HOST", cluster[0]);
    await lockInShell(address);

    const options = tlsClusterOptions();
    Object.assign(options.redisOptions.tls, evaluate(`{ ${advice("IP addresses")} }`));
    await lockOnEachShard(openCluster(t, options));
});

test("`natMap` replaces the addresses that a cluster announces", async (t) => {
    // The certificate lacks these addresses, so no lock is granted through them.
    await announceIps(t);
    const natMap = {};
    for (const { tlsPort } of cluster) {
        const code = advice("addresses that you cannot reach")
            .replace(/"[\d.:]+"/, `"${IP}:${tlsPort}"`)
            .replace(/port: \d+/, `port: ${tlsPort}`);
        Object.assign(natMap, evaluate(`{ ${code} }`).natMap);
    }
    await lockOnEachShard(openCluster(t, { ...tlsClusterOptions(), natMap }));
});

async function checkServer(form) {
    const address = localAddress(form, form.includes("@IP") ? numbered : named);
    await lockInNode(address, hasTls(form) ? { tls: { ca } } : {});
    await lockInShell(address);
}

async function checkSelfSigned(form, options) {
    const address = localAddress(form, selfSigned);
    await assert.rejects(lockInNode(address, { wait: 0 }), /certificate/);
    await assert.rejects(lockInShell(address, "0s"), /certificate/);
    await lockInNode(address, options);
}

async function checkCluster(t, form) {
    const address = localAddress(form, cluster[0]);
    await assert.rejects(connect(address), /ioredis/);
    await lockInShell(address);

    const options = hasTls(form) ? tlsClusterOptions() : evaluate(advice("a cluster |"));
    const url = new URL(address);
    options.redisOptions.username = url.username;
    await lockOnEachShard(openCluster(t, options, Number(url.port)));
}

function hasTls(form) {
    return /^(rediss|valkeys)/.test(form);
}

/** Fills in the placeholders. It refuses any other host, so that no test leaves this machine. */
function localAddress(form, server) {
    const [, start, host] = /^([^@]*)@(HOST|IP)(?::PORT|:\d+)?$/.exec(form) ?? assert.fail(form);
    const login = start.replace("USER", USER).replace("PASSWORD", encodeURIComponent(PASSWORD));
    return `${login}@${{ HOST, IP }[host]}:${hasTls(form) ? server.tlsPort : server.port}`;
}

/** Returns the first code span of the row of docs/node-services.md that begins with `label`. */
function advice(label) {
    const lines = read("node-services.md").split("\n");
    const row = lines.find((line) => line.startsWith(`| ${label}`));
    return row.split("`")[1].replace("HOST", HOST);
}

function tlsClusterOptions() {
    const options = evaluate(advice("a cluster with TLS"));
    // In place of a public authority.
    options.redisOptions.tls.ca = ca;
    return options;
}

function openCluster(t, options, port = cluster[0].tlsPort) {
    options.redisOptions.password = PASSWORD;
    const client = new Cluster([{ host: HOST, port }], options).on("error", () => {});
    t.after(() => client.disconnect());
    return client;
}

/** Watches the check itself, because ioredis can hide its error. */
async function refusesCertificate(t, options) {
    let refusal;
    options.redisOptions.tls.checkServerIdentity = (host, certificate) => {
        const error = checkServerIdentity(host, certificate);
        refusal ??= error;
        return error;
    };
    const client = openCluster(t, options);
    client.get("a").catch(() => {});
    await until("ioredis refuses the certificate", () => refusal);
    client.disconnect();
}

async function lockOnEachShard(client) {
    const redlatch = new Redlatch([ioredis(client)], patience);
    // Their slots are 3300 and 15495.
    for (const [index, name] of ["b", "a"].entries()) {
        assert.equal(await redlatch.using(name, TTL, () => cluster[index].client.exists(name)), 1);
    }
}

async function lockInNode(address, options) {
    const redlatch = await connect(address, { ...patience, ...options });
    try {
        assert.ok(await redlatch.using("a", TTL, (_signal, lock) => lock.fence));
    } finally {
        await redlatch.close();
    }
}

async function lockInShell(address, wait = "2m") {
    const env = { PATH: process.env.PATH, REDLATCH_NODES: address, SSL_CERT_FILE: `${files}/ca` };
    const flags = ["--config=/dev/null", "--ttl=10m", "--node-timeout=60s", `--wait=${wait}`];
    const { code, log } = await run(CLI, ["run", ...flags, "a", "--", "true"], { env });
    assert.equal(code, 0, log);
}

/** Without a subject, the certificate signs itself. */
function createCertificate(file, subject) {
    const signed = `-CA ca -CAkey ca.key -addext subjectAltName=${subject}
        -addext basicConstraints=critical,CA:FALSE`;
    const words = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes
        ${subject ? signed : ""} -subj /CN=${file} -keyout ${file}.key -out ${file}`;
    execFileSync("openssl", words.split(/\s+/), { cwd: files, stdio: "ignore" });
}

function tlsSettings(tlsPort, certificate) {
    return `--tls-port ${tlsPort} --tls-auth-clients no --tls-ca-cert-file ${files}/ca
        --tls-cert-file ${files}/${certificate} --tls-key-file ${files}/${certificate}.key`;
}

async function requireLogin({ client }) {
    await client.acl("SETUSER", USER, "on", `>${PASSWORD}`, "~*", "allchannels", "+@all");
    await client.config("SET", "requirepass", PASSWORD);
}

async function startServer(certificate) {
    const tlsPort = await port();
    const [server] = await useServers(1, tlsSettings(tlsPort, certificate).split(/\s+/));
    await requireLogin(server);
    return { ...server, tlsPort };
}

/** Starts two primaries that announce their host name. */
async function startTlsCluster() {
    const tlsPorts = [await port(), await port()];
    const settings = `--tls-cluster yes --cluster-announce-hostname ${HOST}
        --cluster-preferred-endpoint-type hostname`;
    const argsOf = (index) => `${tlsSettings(tlsPorts[index], "name")} ${settings}`.split(/\s+/);
    const shards = await startCluster(2, argsOf);
    after(() => Promise.all(shards.map((shard) => shard.close())));

    await Promise.all(shards.map(requireLogin));
    return shards.map((shard, index) => ({ ...shard, tlsPort: tlsPorts[index] }));
}

async function announceIps(t) {
    const announce = async (type) => {
        for (const { client } of cluster) {
            await client.config("SET", "cluster-preferred-endpoint-type", type);
        }
    };
    t.after(() => announce("hostname"));
    await announce("ip");
}
