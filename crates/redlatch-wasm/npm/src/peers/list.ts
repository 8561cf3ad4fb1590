// Checks the nodes that a client is given, and names them.
import { isIterable } from "../base/arguments.js";
import { MAX_NODES } from "../base/constants.js";
import { InvalidRequestError } from "../base/error.js";
import type { Node } from "../base/node.js";
import { libraryOf } from "../nodes/library.js";

export function listOf(nodes: Iterable<Node>): readonly Node[] {
    if (!isIterable(nodes)) {
        throw new InvalidRequestError(
            "the nodes must be a list, such as `[upstash({ url, token })]`",
        );
    }

    const list = [...nodes];
    if (list.length === 0 || list.length > MAX_NODES) {
        throw new InvalidRequestError(`a lock takes 1 to ${MAX_NODES} nodes, not ${list.length}`);
    }
    return list;
}

export function namesOfNodes(nodes: readonly Node[]): string[] {
    const names = new Set<string>();
    return nodes.map((node, index) => {
        // Reject an unwrapped Bun client explicitly. The `RedisClient` of Bun 1.5 has
        // `send(command, args)`, so it would be mistaken for a node, whose method is `send(args,
        // options)`. Each command would then fail, with no advice to use `bunRedis`. See "a client
        // in the wrong place gets the advice for its library" in clients.test.js.
        if (typeof node?.send !== "function" || libraryOf(node)?.[1] === "Bun") {
            throw new InvalidRequestError(`node ${index + 1} ${adviceFor(node)}`);
        }

        // Name a node by its address only if the address is unique, and is not an HTTP proxy's: the
        // path in a proxy's address may be a secret.
        const isUnique =
            !node.isHttp && nodes.filter((it) => it?.address === node.address).length === 1;
        const name = node.name ?? ((isUnique && node.address) || `node ${index + 1}`);
        if (names.has(name)) {
            throw new InvalidRequestError(
                `the node ${name} is given twice; a majority needs independent servers. If they are two, give each a name`,
            );
        }

        names.add(name);
        return name;
    });
}

function adviceFor(node: unknown): string {
    if (typeof node === "string") {
        return "is a text; pass it to `connect` of `redlatch/connect`, or make a node of it, for example with `upstash({ url, token })`";
    }

    const [, name, wrapped] = libraryOf(node) ?? [];
    return name ? `is a client of ${name}; wrap it: \`${wrapped}\`` : "has no method `send`";
}
