// Registers the client's node list for `redlatch doctor`, and detects a server that is listed
// twice or may evict keys. The core's module `lists` decides when to register, and compares the
// servers' ids.
import { keepProcess, wakeAfter } from "../base/clock.js";
import { LISTS_GRACE, LISTS_TIMEOUT, SETTINGS_KEY } from "../base/constants.js";
import { InvalidRequestError } from "../base/error.js";
import { warnOnce } from "../base/events.js";
import type { Reply } from "../base/node.js";
import { encode, encodeAll, textOf } from "../base/text.js";
import { withOutput } from "../base/wasm.js";
import type { Context } from "./context.js";

/** Each node's reply: empty for an error reply, and `undefined` if the node did not reply. */
type Replies = (string | undefined)[];

export function needsServerCheck({ core, nodes, hasTwins }: Context): boolean {
    return hasTwins || (nodes.length > 1 && core.needs_server_check());
}

/** Rejects if one server is listed twice. */
export async function checkServers(context: Context, timeout: number): Promise<void> {
    const { nodes } = context;
    const twins = nodes.filter(
        ({ address }) => address && nodes.filter((node) => node.address === address).length > 1,
    );
    let same = twins.filter(({ address }) => address === twins[0]?.address);

    // Query the servers' ids, unless equal addresses already prove a duplicate. Over HTTP, equal
    // addresses prove nothing, because a proxy may choose the server by the access token.
    if (same.length === 0 || same[0]?.isHttp) {
        const replies = await queryEach(context, commandsOf(context), timeout);
        const isConclusive = isMajority(replies, (reply) => reply !== undefined);
        const bits = context.core.same_server(encodeAll(replies), isConclusive);
        same = nodes.filter((_, index) => (bits >> index) & 1);
        if (isConclusive) context.hasTwins = false;
    }

    const [one, other] = same;
    if (other) {
        throw new InvalidRequestError(
            `${one?.name} is the same server as ${other.name}; a majority needs independent servers`,
        );
    }
}

/**
 * Registers the client's node list on the nodes, if that is due. `ttl` is the ttl of the lock that
 * triggers the registration. Commands are sent only while `isInUse` returns `true`: once the lock
 * has ended, the application may close its connections.
 */
export function registerIfDue(context: Context, ttl: number, isInUse: () => boolean): void {
    const keep = context.registers ? context.core.poll_lists(ttl) : -1;
    if (keep >= 0) void register(context, keep, isInUse);
}

async function register(context: Context, keep: number, isInUse: () => boolean): Promise<void> {
    const { core } = context;
    const first =
        context.firstRound ??
        (await queryEach(context, commandsOf(context), LISTS_TIMEOUT, isInUse));
    context.firstRound = undefined;
    if (core.same_server(encodeAll(first), false)) return;

    if (!isInUse()) {
        // Save the first round's replies, so that the next lock can send the second round.
        // Otherwise a client with only short locks would never get that far.
        context.firstRound = first;
        core.postpone_lists();
    } else if (isMajority(first, Boolean)) {
        const commands = commandsOf(context, first, keep);
        const toResponsive = commands.map((command, node) => (first[node] ? command : undefined));
        await queryEach(context, toResponsive, LISTS_TIMEOUT, isInUse);
    }
}

/**
 * Returns each node's command for one round of the registration. The first round queries the server
 * ids. The second, which needs the replies in `first`, registers the list for `keep` ms.
 */
function commandsOf(context: Context, first: Replies = [], keep = 0): string[][] {
    const { core, nodes, keyPrefix, name, restartGuard } = context;
    const key = `${SETTINGS_KEY}${keyPrefix && ":"}${keyPrefix}`;
    const addresses = encodeAll(nodes.map(({ address }) => address));
    const random = Math.random();

    return nodes.map((_, node) => {
        const [, ...parts] = withOutput((output) =>
            core.compare(
                output,
                node,
                encode(key),
                encode(name ?? ""),
                addresses,
                encodeAll(first),
                random,
                restartGuard,
                keep,
            ),
        );
        return parts.flat();
    });
}

function isMajority(replies: Replies, counts: (reply: string | undefined) => boolean): boolean {
    return replies.filter(counts).length > replies.length / 2;
}

/** Sends each node its command. With `isInUse`, the commands run in the background. */
function queryEach(
    { nodes }: Context,
    commands: (string[] | undefined)[],
    timeout: number,
    isInUse?: () => boolean,
): Promise<Replies> {
    const replies: Replies = nodes.map(() => undefined);
    const controller = new AbortController();
    const options = { signal: controller.signal };

    return new Promise((resolve) => {
        let pending = nodes.length;
        const end = (): void => {
            timers.forEach(clearTimeout);
            if (pending > 0) controller.abort();
            resolve([...replies]);
        };
        const timers = [wakeAfter(timeout, end)];
        for (const timer of timers) keepProcess(timer, !isInUse);

        nodes.forEach(async (node, index) => {
            const command = commands[index];
            // If the command fails, fall back to `INFO server`, except in the background. A Redis
            // user without access to the script or its key may still be allowed to run `INFO`.
            const queryInfo = (): string | Promise<Reply> =>
                isInUse || options.signal.aborted ? "" : node.send(["INFO", "server"], options);
            const reply =
                command &&
                node
                    .send(command, options, isInUse)
                    .catch(queryInfo)
                    .then(textOf)
                    .catch(() => "");
            replies[index] = await reply;
            warnOfEviction(node.name, replies[index]);

            pending -= 1;
            if (pending === 0) return end();

            const hasMajority = pending < nodes.length / 2;
            if (hasMajority && !options.signal.aborted) timers.push(wakeAfter(LISTS_GRACE, end));
            for (const timer of timers) keepProcess(timer, !isInUse);
        });
    });
}

function warnOfEviction(node: string, reply = ""): void {
    const [, policy] = / evicts=([\w-]{1,40})/.exec(reply) ?? [];
    if (!policy) return;

    warnOnce(
        `redlatch: ${node} may evict locks and fence numbers when its memory is full (maxmemory-policy ${policy}); set \`maxmemory-policy noeviction\`, and use a separate server for locks`,
    );
}
