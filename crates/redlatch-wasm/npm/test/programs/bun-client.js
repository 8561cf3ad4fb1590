// Lends Bun's Redis client and its node to a test in Node, which calls them by messages.
import { bunRedis } from "redlatch";

const client = new Bun.RedisClient(process.argv[2], { connectionTimeout: 600_000 });
await client.connect();
const node = bunRedis(client);
const senders = { lock: node.send, application: ([command, ...args]) => client.send(command, args) };
process.on("message", ({ id, sender, args }) =>
    senders[sender](args).then(
        (reply) => process.send({ id, reply }),
        ({ message }) => process.send({ id, error: message }),
    ));
process.send({ node });
