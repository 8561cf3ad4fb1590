// Sends the commands of one lock to the nodes, and passes their answers to the module.
import type { Context } from "../context.js";
import { textOf } from "../core.js";
import { type NodeError, nodeError, unexpected } from "../error.js";
import type { Reply } from "../node.js";
import type { Peer } from "../scripts.js";
import { Vote as Answer, Op, Shape } from "../constants.js";
import { Round, type VoteObserver } from "./round.js";
import { isDenied } from "./votes.js";

/** No reply to a command of a lock is longer. */
const MAX_ITEMS = 8;

interface SentRelease {
    readonly args: string[];
    readonly reply: Promise<Reply>;
    /** Those of the node at that time. */
    readonly retries: number;
}

export class Sender {
    /**
     * The number of the lock in the module, until nothing is left to be done. The module then gives
     * the number to another lock, which must not get the late answers of this one.
     */
    lock: number | undefined;
    /** The arguments of the latest command. Those of one round are equal, and given once. */
    args: string[] = [];
    /** The commands that follow from the current input. */
    round: Round | undefined;
    /** For each node, the answer to its latest command. */
    readonly latest: Promise<unknown>[] = [];
    /** For each node, the answer that the next command waits for. */
    after: (Promise<unknown> | undefined)[] = [];
    readonly #context: Context;
    readonly #observer: VoteObserver | undefined;
    /** For each node that keeps the order, its latest command, if that is a release. */
    readonly #releases: (SentRelease | undefined)[] = [];

    constructor(context: Context, observer: VoteObserver | undefined) {
        this.#context = context;
        this.#observer = observer;
    }

    send(id: number, node: number, op: Op, timeout: number): void {
        // After a late timer, the releases of one attempt and the next attempt come together.
        if (this.round?.op !== op) this.round = new Round(op, timeout, this.#observer?.onSent(op));
        const { round } = this;
        round.asked(node);
        // The module gets even an immediate answer in a microtask, when it has finished this input.
        this.#request(node, round).then(
            (reply) => this.#answered(id, node, round, reply),
            (error: unknown) => this.#failed(id, node, round, nodeError(error)),
        );
    }

    #request(node: number, { op, options }: Round): Promise<Reply> {
        const target = this.#context.nodes[node] as Peer;
        const { args } = this;
        const { retries } = target;
        const release = this.#releases[node];
        // Where commands keep their order, a second release does nothing that the first does not.
        // And it could follow the application's QUIT, which fails then. But an acquire that was
        // retried with the text of its script may have run after the first release.
        const isRepeated = release?.args === args && release.retries === retries;
        // An extension that overtook the acquire of an adopted lease would find no key.
        const send = (): Promise<Reply> => target.send(args, options);
        const reply = isRepeated ? release.reply : (this.after[node]?.then(send, send) ?? send());
        this.after[node] &&= undefined;
        this.latest[node] = reply;
        this.#releases[node] =
            target.isOrdered && op === Op.Release ? { args, reply, retries } : undefined;
        return reply;
    }

    #answered(id: number, node: number, round: Round, reply: Reply): void {
        const numbers = numbersOf(reply);
        if (!numbers) return this.#failed(id, node, round, unexpected());
        const { lock } = this;
        const vote =
            lock === undefined ? Answer.Pending : this.#context.core.reply(lock, id, numbers);
        // The vote does not show it: a node without the key accepts a release, too.
        if (vote === Answer.Accepted && numbers[1] === 1) round.hadKey += 1;
        round.answered(node, vote, vote === Answer.Failed ? unexpected() : undefined);
    }

    #failed(id: number, node: number, round: Round, error: NodeError): void {
        const { core, notifications } = this.#context;
        // The release may not have reached the node, so the next one must be sent.
        this.#releases[node] = undefined;
        notifications.distrust(node);
        round.answered(node, Answer.Failed, error);
        if (this.lock !== undefined) core.fail(this.lock, id, error, isDenied(core, error));
    }
}

/**
 * The reply of a node as the module reads it; `undefined` if no command of ours has such a reply.
 */
function numbersOf(reply: unknown): number[] | undefined {
    if (reply === null) return [Shape.Nil];
    if (typeof reply === "string" || ArrayBuffer.isView(reply))
        return textOf(reply) === "OK" ? [Shape.Ok] : undefined;
    const numbers = [Array.isArray(reply) ? Shape.Array : Shape.Int]
        .concat(reply as number[])
        .map((item) => (typeof item === "bigint" ? Number(item) : item));
    return numbers.length <= 1 + MAX_ITEMS && numbers.every(Number.isSafeInteger)
        ? numbers
        : undefined;
}
