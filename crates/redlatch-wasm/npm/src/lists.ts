// Registers the client's list of nodes, for the doctor. The module `lists` of the core decides.
import { wakeAfter } from "./clock.js";
import { encode } from "./core.js";
import { type Context, overdue, send } from "./loop.js";

/** `lists::TIMEOUT` and `lists::GRACE`. */
const TIMEOUT_MS = 2000;
const GRACE_MS = 200;

/** Registers the list for a lock with this ttl, if that is due. */
export async function register(context: Context, ttl: number, restartGuard = 0): Promise<void> {
    const { core, nodes, keyPrefix, name = "" } = context;
    const keep = core.poll_lists(ttl);
    if (keep < 0) return;
    const random = Math.random();
    const key = `redlatch:settings${keyPrefix && ":"}${keyPrefix}`;
    // `node 1` is no address.
    const addresses = nodes.map(({ name }) => name.replace(/^node .*/, ""));
    const commandsAfter = (answers: Answers): string[][] => {
        const commands: string[][] = [];
        for (const text of [key, name, ...addresses, ...answers]) core.name(encode(text ?? ""));
        const listener = {
            arg: (text: string, isFirst: boolean) =>
                isFirst ? commands.push([text]) : commands.at(-1)?.push(text),
        };
        core.compare(listener, random, restartGuard, keep);
        return commands;
    };
    const isMost = (answers: Answers): boolean => answers.length > nodes.length / 2;
    const first = await ask(context, commandsAfter([]));
    const commands = commandsAfter(first).map((command, node) =>
        first[node] ? command : undefined,
    );
    if (isMost(first.filter(Boolean))) {
        await ask(context, commands);
    }
    core.compared(isMost(first.filter((answer) => answer !== undefined)));
}

/** Of each node: its text, an empty one if it answered something else, or none. */
type Answers = (string | undefined)[];

function ask({ nodes }: Context, commands: (string[] | undefined)[]): Promise<Answers> {
    const answers: Answers = nodes.map(() => undefined);
    const controller = new AbortController();
    return new Promise((resolve) => {
        let left = nodes.length;
        const end = (): void => {
            for (const timer of timers) clearTimeout(timer);
            if (left > 0) controller.abort(overdue());
            resolve([...answers]);
        };
        const timers = [wakeAfter(TIMEOUT_MS, end)];
        nodes.forEach(async (node, index) => {
            const command = commands[index];
            answers[index] = await (command &&
                send(node, command, { signal: controller.signal }).then(
                    (reply) => (typeof reply === "string" ? reply : ""),
                    // A user without the right to the settings need not ask before each lock.
                    (error) => (/^(NOPERM|ERR) /.test(error?.message) ? "" : undefined),
                ));
            left -= 1;
            if (left === 0) end();
            else if (left < nodes.length / 2) timers.push(wakeAfter(GRACE_MS, end));
        });
    });
}
