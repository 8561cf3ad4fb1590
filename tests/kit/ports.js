// Hands out the addresses on which the servers of tests listen.
//
// Clients repeat releases after their test. On a port that was freed, those would reach another
// test. So each server gets either a reserved port, or a host that no other test has.
import { once } from "node:events";
import net from "node:net";

export const SHARED_HOST = "127.0.0.1";

let hosts = 0;

/**
 * Reserves a port until this process ends, also while its server is down. A connection to it stays
 * open, so the kernel picks it for no other socket, but lets a server listen there.
 */
export async function port() {
    const server = net.createServer().listen(0, SHARED_HOST);
    await once(server, "listening");
    const { port } = server.address();
    net.connect(port, SHARED_HOST).unref();
    const [accepted] = await once(server, "connection");
    accepted.unref();
    server.close();
    return port;
}

/** Returns a loopback address for one test, if there are too many to keep their ports reserved. */
export function newHost() {
    hosts += 1;
    return `127.1.${Math.floor(hosts / 256)}.${hosts % 256}`;
}

/** Lets a server of this process listen, and returns its port. */
export async function bind(server, host = SHARED_HOST) {
    await once(server.listen(host === SHARED_HOST ? await port() : 0, host), "listening");
    return server.address().port;
}
