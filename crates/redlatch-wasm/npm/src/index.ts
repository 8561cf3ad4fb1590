// This import comes first, because gzip compresses worse with the wasm module in the middle of the
// JavaScript. The package.json beside this file maps it to the loader of each runtime.
import { loadModule } from "#module";
import type { Node } from "./base/node.js";
import type { ClientOptions } from "./base/options.js";
import { Client } from "./client/client.js";

export * from "./exports.js";

/**
 * Takes locks on a majority of independent Redis nodes. Every client must have the same nodes.
 *
 * Creating a client does nothing that workers forbid at global scope.
 *
 * With ioredis, node-redis, Bun and GLIDE, a release waits for an unavailable node only if the
 * library reconnects in time. While the library's connection stalls, calls fail, and no lock is
 * left behind unless the library replaces the connection. With GLIDE, the client never knows
 * whether a failed try of a release has deleted the key. So if the retry finds no key on a node
 * that has restarted, the release reports no loss. In a Worker, a connection that the peer has
 * closed is replaced within the call; on an unresponsive connection, the command times out.
 *
 * With these libraries, and in a browser, a call can also fail on a connection that has died while
 * idle. A script that exits after its release then leaves the lock for its ttl.
 *
 * When a connection of a Worker, Upstash or Webdis breaks, the client retries its commands once,
 * immediately. If the second connection breaks too, the client stops retrying until the node has
 * replied, so a node that is down does not double a Worker's requests. A custom `fetch` must
 * propagate the runtime's error. A gateway's error, such as HTTP 502, is not a broken connection.
 *
 * While a node is down, its releases are retried for up to 4,096 finished locks, and for up to
 * 4,096 failed attempts whose keys may block a majority. Further keys expire by their ttl. All
 * clients share these limits, and a Worker resets the count every ten minutes.
 *
 * A client has up to 512 attempts in flight, or 64 over HTTP and in Workers. Over HTTP, a Worker
 * can have 128 pending commands for each node, and other runtimes 2,048. Without pipelines, each
 * command is a request. The requests to one hung node can then occupy all six connections that
 * Cloudflare allows a Worker, and calls fail.
 */
export class Redlatch extends Client {
    constructor(nodes: Iterable<Node>, options: ClientOptions = {}) {
        super(nodes, options, loadModule);
    }
}
