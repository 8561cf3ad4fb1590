// The bindings of a Cloudflare Worker, through which it reaches private servers.
import { InvalidRequestError } from "../base/error.js";
import type { FetchLike } from "../nodes/http.js";
import type { Address } from "./url.js";

export interface TcpBinding {
    connect(place: string): unknown;
}

export interface RestBinding {
    readonly fetch: FetchLike;
}

/** Returns the binding of each address. Throws if one cannot be used. */
export function bindingsOf<Binding>(
    addresses: readonly Address[],
    binding: Binding,
    isInWorker = false,
): readonly Binding[] {
    const bindings = Array.isArray(binding) ? binding : addresses.map(() => binding);
    if (bindings.length !== addresses.length) {
        throw new InvalidRequestError("a list in `binding` needs one item for each address");
    }

    for (const [index, address] of addresses.entries()) {
        if (bindings[index] === undefined) continue;

        const problem = problemOf(address, bindings[index], isInWorker);
        if (problem) throw new InvalidRequestError(`the binding of node ${index + 1} ${problem}`);
    }
    return bindings;
}

function problemOf(address: Address, binding: unknown, isInWorker: boolean): string | undefined {
    const method = address.restUrl ? "fetch" : "connect";
    if (typeof Object(binding)[method] !== "function") {
        return `has no method \`${method}\`; pass a VPC or service binding, such as \`env.VPC\``;
    }
    if (address.restUrl) return undefined;

    if (!isInWorker) {
        return 'can open sockets only in a Cloudflare Worker that is bundled with the condition "workerd"; leave it out here';
    }
    // Refuse TLS through a binding: if the binding ignored the request for TLS, the password would
    // be sent in the clear.
    return address.isTls
        ? "carries only plain TCP; use redis:// and a port without TLS"
        : undefined;
}
