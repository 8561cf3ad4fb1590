// Waits for a lock with one kind of client. Only a notification ends the wait within an hour.
import net from "node:net";
import { Duplex } from "node:stream";
import * as redlatch from "redlatch";

const [kind, port] = process.argv.slice(2);
const [url, address] = [`redis://127.0.0.1:${port}`, { host: "127.0.0.1", port: Number(port) }];
const ioredis = async (name) => {
    const client = new (await import(name)).default(url);
    return [redlatch.ioredis(client), () => client.quit()];
};
const redis = async (name) => {
    const client = await (await import(name)).createClient({ url }).connect();
    return [redlatch.nodeRedis(client), () => client.quit()];
};
const glide = async (name) => {
    // GLIDE logs a problem with a closed connection only when it next looks at its subscriptions.
    const advancedConfiguration = { pubsubReconciliationIntervalMs: 50 };
    process.once("beforeExit", () => setTimeout(() => {}, 200));
    const configuration = { addresses: [address], requestTimeout: 20_000, advancedConfiguration };
    const client = await (await import(name)).GlideClient.createClient(configuration);
    return [redlatch.glide(client, configuration), () => client.close()];
};
const kinds = {
    "ioredis-4": ioredis,
    "ioredis-5": ioredis,
    ioredis,
    "redis-4": redis,
    "redis-5": redis,
    redis,
    "glide-1": glide,
    "@valkey/valkey-glide": glide,
    bun() {
        const client = new Bun.RedisClient(url);
        return [redlatch.bunRedis(client), () => client.close()];
    },
    resp: () => [redlatch.resp(() => Duplex.toWeb(net.connect(address))), () => {}],
};
const [node, close] = await kinds[kind](kind);
const options = { wait: 7_200_000, retryDelay: [3_600_000, 3_600_000], nodeTimeout: 20_000 };
await new redlatch.Redlatch([node]).using(kind, 60_000, options, () => console.log("held"));
await close();
