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
const kinds = {
    ioredis,
    "ioredis-4": ioredis,
    "ioredis-6": ioredis,
    async redis() {
        const client = await (await import("redis")).createClient({ url }).connect();
        return [redlatch.nodeRedis(client), () => client.close()];
    },
    async glide() {
        const configuration = { addresses: [address], requestTimeout: 20_000 };
        const client = await (await import("@valkey/valkey-glide")).GlideClient.createClient(configuration);
        return [redlatch.glide(client, configuration), () => client.close()];
    },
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
