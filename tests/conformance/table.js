// One table of behaviour for all five clients. A row has a name and these fields:
//
// given    the situation, as steps that scene.js carries out
// call     the operation and its settings, unless the steps are all; times are in ms
// work     steps that the work takes, until one of them returns an ending
// outcome  one word, which each client's results, errors or exit codes are mapped to
// message  a part of the error
// leaves   the content of the key on each node afterwards
// lasts    the ttl of that key
// maxConnections  how many connections the nodes may get in all
// except   the clients that cannot express the row, each with the reason; `has` in clients.js
//          leaves out those that lack its call
import assert from "node:assert/strict";
import { until } from "../kit/processes.js";
import { fenceOf } from "./clients.js";
import { READONLY } from "./scene.js";

const HOUR = 3_600_000;
const DAY = 24 * HOUR;
const MAJORITY = [0, 1];

// Steps. Those without nodes concern all three.
const key = (content, nodes, ttl) => (scene) => scene.set(content, nodes, ttl);
const down = (...nodes) => (scene) => scene.cut(nodes);
/** Like `down`, but also closes the open connections. */
const crashed = (...nodes) => (scene) => {
    for (const node of nodes) scene.interrupt(node, Infinity);
    scene.cut(nodes);
};
const interrupted = (node) => (scene) => scene.interrupt(node, 3);
const hung = (node) => (scene) => scene.silence(node);
const user = (rights) => (scene) => scene.logIn(rights);
const wrongPassword = (scene) => scene.logIn("+@all ~* &*", "wrong");
const permits = (...numbers) => (scene) => Promise.all(numbers.map((number) => scene.set("lock", undefined, undefined, `#${number}`)));
const lasts = (ms) => (scene) => scene.checkTtl(ms);
const fenceLasts = (ms) => (scene) => scene.checkTtl(ms, "redlatch:fence:{NAME}");
const fresh = (scene) => scene.declareFresh();
const allow = (rights) => (scene) => scene.allow(rights);
/** The work begins with a majority, so the last node may not have the key yet. */
const onAllNodes = (scene) => scene.untilKey("NAME", 3);
const refusal = (status, error) => (scene) => scene.refuse(status, error);
const gateway = (status, body) => (scene) => scene.intercept(status, body);
const loginInUrl = (login) => (scene) => scene.logInByUrl(login);
const fail = () => "failed";
const stop = () => "stop";
const hang = () => "hang";
const withoutScripts = (scene) => scene.forgetScripts();
const withoutScript = (command) => (scene) => scene.forgetScripts(command);
/** The nodes lose the key of the first work, which then returns. */
const firstKeyVanishes = (scene) => scene.works.fences.length === 1 && onAllNodes(scene).then(() => scene.set("free"));
/** The node loses the key, and the holder writes it again. */
const repaired = (node) => (scene) => scene.set("free", [node]).then(() => onAllNodes(scene));
const renewed = (scene) => Promise.all([0, 1, 2].map((node) => scene.untilRenewed(node)));
const untilWaiter = (scene) => scene.untilWaiter();
const untilInside = (count) => (scene) => until(`${count} have worked at a time`, () => scene.works.most >= count);
const beside = (step) => (scene) => scene.begin(step);
/** The first leader takes these steps, and works on until it loses its lock. */
const firstTerm = (...steps) => async (scene) => {
    if (scene.works.fences.length > 1) return;
    for (const step of steps) await step(scene);
    return "hang";
};
/** The client under test does this too, as another client. */
const meanwhile = (call, outcome, work) => async (scene) => assert.equal((await scene.call(call, work)).outcome, outcome);
/**
 * Many clients make the call at once, one for each outcome, in any order. So many `works` begin,
 * each with a fence, and the `most` run at a time. If that is one, their fences grow. `says` has
 * a part of the messages, by client.
 */
const together = (call, outcomes, { work, works = outcomes.length, most = 1, says = {} }) => Object.assign(async (scene) => {
    const results = await Promise.all(outcomes.map(() => scene.call(call, work)));
    const messages = results.map(({ message }) => message).join("\n");
    assert.deepEqual(results.map(({ outcome }) => outcome).sort(), outcomes.toSorted(), messages);
    assert.ok(messages.includes(says[scene.who] ?? ""), messages);
    const { fences } = scene.works;
    assert.deepEqual([fences.length, scene.works.most], [works, most === "any" ? scene.works.most : most]);
    assert.ok(fences.every((fence, index) => fence > ((most === 1 && fences[index - 1]) || 0)), `${fences}`);
}, { call });
/** One client makes so many calls at once, for so many names. Each gets its own grant. */
const crowd = (calls, names) => {
    const call = { op: "crowd", calls, names, wait: HOUR };
    return together(call, ["ran"], { works: calls, most: names === 1 ? 1 : "any" });
};
/**
 * One client takes a lock with the settings `from`, and hands it over. After the step `between`,
 * another adopts, extends and releases it with the settings `to`. There, `who` names a client other
 * than that under test.
 */
const passOn = (outcome, { from, to, between, edit = (lease) => lease }) => Object.assign(async (scene) => {
    const first = await scene.call({ op: "acquire", ...from });
    assert.equal(first.outcome, "ran", first.message);
    await between?.(scene);

    const rival = { ...lock, ...from, shared: false, who: "native" };
    const second = await scene.call({ op: "adopt", lease: edit(first.message), ...to }, [meanwhile(rival, "contended")]);
    assert.equal(second.outcome, outcome, second.message);
    if (outcome !== "ran") return;

    assert.deepEqual(scene.works.fences, [fenceOf(first.message)]);
    await meanwhile({ ...rival, wait: 60_000 }, "ran")(scene);
}, { call: { op: "adopt" } });
/** Adds a probation to a line, for nodes that no client of three nodes can identify. */
const withProbation = (lease) => `${lease} valid_until=[probation=65535]`;
/** Takes the step once the client has sent this command twice. */
const after = (command, step) => (scene) => scene.onCommand(command, () => step(scene));
/** Takes the step for each node of a majority, before it gets the extension of a job's claim. */
const beforeExtension = (step) => (scene) => {
    for (const node of MAJORITY) scene.beforeCommand("extend", node, async () => step(scene, node));
};

const times = (count, value) => Array(count).fill(value);
const all = (content) => times(3, content);
const onSockets = Object.fromEntries(["native", "fred", "command", "endpoint", "connect", "worker"].map((client) => [client, "it uses sockets"]));
const withoutIsDone = { command: "its `status` shows each node, and gives no verdict" };
const withoutLogin = { edge: "its proxy logs in", npm: "its proxy logs in", fred: "it logs in itself" };
const withoutOwnConnections = { edge: "its proxy connects", npm: "its proxy connects", fred: "it connects itself" };
const onBudget = Object.fromEntries(["edge", "npm", "worker"].map((client) => [client, "it spends no request on an error"]));
const lock = { op: "lock", wait: 0 };
const once = { op: "once" };
const job = { op: "onceOrSkip" };
const isDone = { op: "isDone" };
const webhook = { op: "once", ttl: DAY, recoverAfter: HOUR };
const extend = { op: "extend", duration: DAY };
const revoke = { op: "revoke" };
const inspect = { op: "inspect" };
const lead = { op: "lead" };
/** It notices a loss when it renews its lock, after 5 s. */
const briefLead = { op: "lead", ttl: 15_000 };
const permit = { op: "permit", permits: 2, wait: 0 };

/** The rights that docs/permissions.md lists for scripts, without those to send them. */
const LEAST = "~job:* ~redlatch:queue:{job:*} +evalsha +get +set +pttl +pexpire +del +time +zrem +zrange";
const FENCES = "~redlatch:fence:{job:*}";
const withoutEval = user(`${LEAST} ${FENCES}`);
const LOAD_SCRIPTS = "run `redlatch load-scripts`";

export const table = {
    locks: {
        "a free lock is granted and released": { call: lock, work: [meanwhile(inspect, "held")], outcome: "ran", leaves: all("free") },
        "a lock is released after an error": { call: lock, work: [fail], outcome: "failed", leaves: all("free") },
        "a holder keeps others out": { call: lock, work: [meanwhile(lock, "contended")], outcome: "ran" },
        "a key on a majority keeps it out": { given: [key("lock", MAJORITY)], call: lock, outcome: "contended", leaves: ["lock", "lock", "free"] },
        "a key on a minority does not": { given: [key("lock", [0])], call: lock, outcome: "ran", leaves: ["lock", "free", "free"] },
        "a waiter gets a lock that expires": { given: [key("lock", undefined, 500)], call: { ...lock, wait: 20_000 }, outcome: "ran" },
        "one node may be down": { given: [down(0)], call: lock, outcome: "ran" },
        "two may not": { given: [down(0, 1)], call: lock, outcome: "outage", leaves: all("free") },
        "a release waits for a node that refuses connections, if another has been down all along": {
            given: [down(2)],
            call: { ...lock, exits: true },
            work: [interrupted(0)],
            outcome: "ran",
            leaves: all("free"),
            except: { ...withoutOwnConnections, worker: "it goes on releasing after its response" },
        },
        "a program that goes on frees those keys too": { given: [down(2)], call: lock, work: [interrupted(0)], outcome: "ran", leaves: all("free"), except: withoutOwnConnections },
        "a wrong password ends the wait": { given: [wrongPassword], call: { ...lock, wait: HOUR }, outcome: "denied" },
        "so do scripts that the user may not send": { given: [withoutEval, withoutScripts], call: { ...lock, wait: HOUR }, outcome: "outage", message: LOAD_SCRIPTS, leaves: all("free") },
        "and the script of readers": { given: [user(`${LEAST} ~redlatch:*`), withoutScripts], call: { ...lock, shared: true }, outcome: "outage", message: LOAD_SCRIPTS },
        "a lock that the nodes have lost is reported": { call: lock, work: [key("free")], outcome: "lost" },
        "a renewed lock outlasts nodes that lose it one after the other": {
            call: { ...lock, ttl: 12_000, renewUpTo: HOUR },
            // A probation ends with the first renewal that begins after the client has read the
            // repair's reply. In a process that stalls, that can be the second one.
            work: [onAllNodes, repaired(2), renewed, renewed, repaired(0)],
            outcome: "ran",
            leaves: all("free"),
        },
        "the plain dialect locks": { call: { ...lock, plain: true }, work: [meanwhile(lock, "contended")], outcome: "ran", leaves: all("free") },
        "a node that accepted is no reason": { given: [key("lock", [1]), down(2)], call: lock, outcome: "contended", message: /^(?![^]*(accepted|: yes))/ },
        "a record is not blamed on a client": { given: [key("record")], call: lock, outcome: "contended", message: /by a key that never expires.*key prefix/, leaves: all("record") },
        "nor is a text that expires": { given: [key("foreign")], call: lock, outcome: "contended", message: "by another library, or by the application's data" },
        "nor a hash": { given: [key("hash")], call: lock, outcome: "outage", message: /other data.*key prefix/, leaves: all("hash") },
        "a hash on a majority stays, and the other node is freed": { given: [key("hash", MAJORITY)], call: lock, outcome: "outage", message: "WRONGTYPE", leaves: ["hash", "hash", "free"] },
        "the plain dialect finds a record after a wait": {
            given: [key("hash")],
            call: { ...lock, plain: true, wait: 1000 },
            outcome: "contended",
            message: "a key that never expires",
            except: onBudget,
        },
        "a finished job says so": {
            given: [key("done")],
            call: { ...lock, wait: 1000 },
            outcome: "contended",
            message: "a job that is finished",
            except: { endpoint: "it spends no request on an error", ...onBudget },
        },
    },

    // The key on the surviving node stands for another client's attempt in the same outage.
    "an outage is not a busy lock": {
        ...Object.fromEntries(
            Object.entries({ "a lock": lock, "a reader": { ...lock, shared: true }, "a job": { ...once, wait: 0 }, "a permit": permit }).map(([name, call]) => [
                `${name} is not contended while one node is down and one hangs`,
                { given: [key("lock", [0]), permits(1, 2), down(1), hung(2)], call: { ...call, nodeTimeout: 500 }, outcome: "outage" },
            ]),
        ),
        "the keys on one node do not make a semaphore full": { given: [permits(1, 2), down(1, 2)], call: { ...permit, wait: 1000 }, outcome: "outage" },
    },

    "the nodes forget a fence": {
        "after five minutes": { call: lock, work: [fenceLasts(300_000)], outcome: "ran" },
        "or after the retention": { call: { ...lock, fenceRetention: DAY }, work: [fenceLasts(DAY)], outcome: "ran" },
    },

    "a busy client": {
        "its waiters for one name take turns": { given: [crowd(12, 1)] },
        "a burst of free locks is granted": { given: [crowd(300, 300)] },
        "it leaves a former primary": { given: [(scene) => scene.failOver()], call: { ...lock, wait: 60_000 }, outcome: "ran", except: withoutOwnConnections },
        "it does not connect again for each command to a replica": {
            given: [(scene) => scene.answer(READONLY)],
            call: { ...lock, wait: 3000 },
            outcome: "outage",
            maxConnections: 30,
            except: withoutOwnConnections,
        },
    },

    "errors of servers": {
        ...Object.fromEntries(
            ["MOVED 3999 127.0.0.1:1", "ASK 3999 127.0.0.1:1"].flatMap((error) => {
                const row = { given: [(scene) => scene.answer(error)], call: lock, outcome: "outage" };
                const others = (names, why) => Object.fromEntries(names.split(" ").map((name) => [name, why]));
                return [
                    [error, { ...row, message: "the whole Redis Cluster as one node", except: { ...others("worker endpoint", "it has no cluster client"), fred: "it words and retries these itself" } }],
                    [`${error}, without a cluster client`, { ...row, message: /^(?!.*cluster client).*cannot use a Redis Cluster/, except: others("native fred edge npm connect command", "see the row above") }],
                ];
            }),
        ),
        ...Object.fromEntries(
            [
                ["NOAUTH Authentication required.", "denied", "correct the user and the password"],
                ["ERR invalid password", "denied", "correct the user and the password"],
                ["OOM command not allowed when used memory > 'maxmemory'.", "outage", "raise `maxmemory`"],
                [READONLY, "outage", "connect to a primary"],
                ["LOADING Redis is loading the dataset in memory", "outage", "wait until it has loaded"],
                ["BUSY Redis is busy running a script.", "outage", "SCRIPT KILL"],
                ["MISCONF Errors writing to the AOF file", "outage", "write to its disk"],
                ["MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.", "outage", "connect to a primary"],
                ["CROSSSLOT Keys in request don't hash to the same slot", "outage", "restart guard"],
                ["NOREPLICAS Not enough good replicas to write.", "outage", "min-replicas-to-write"],
                ["ERR max number of clients reached", "outage", "raise `maxclients`"],
                ["ERR max daily request limit exceeded", "outage", "raise the limit of the database"],
                ["ERR the moon is full", "outage", /^(?!.*(reachable|; \D)).*127(\.\d+){3}:\d+.*ERR the moon is full/],
            ].map(([error, outcome, message]) => [error, { given: [(scene) => scene.answer(error)], call: lock, outcome, message, except: { fred: "it words and retries these itself" } }]),
        ),
        ...Object.fromEntries(
            [
                ["a server that says why it hangs up", [], "ERR max number of clients reached", "outage", /^(?!.*TLS).*raise `maxclients`/],
                ["a login that fails for a moment", [user("+@all ~*")], "ERR service is not available", "outage", /(: |\()ERR service is not available(\s*|\)[^;]*)$/],
                ["a login that Kvrocks refuses", [user("+@all ~*")], "ERR Invalid password correct-password", "denied", /Invalid password (\*\*\*|…)[ );].*correct the user/],
            ].map(([name, steps, error, outcome, message]) => [name, { given: [...steps, (scene) => scene.cut([0, 1, 2], `-${error}\r\n`)], call: lock, outcome, message, except: withoutLogin }]),
        ),
        "a wrong password": { given: [wrongPassword], call: lock, outcome: "denied", message: "correct the user and the password" },
        "a database that is not there": { given: [(scene) => scene.select(99)], call: { ...lock, wait: HOUR }, outcome: "denied", message: "correct the number of the database", leaves: all("free"), except: withoutLogin },
        "a missing right": { given: [user("+@all ~other:*")], call: lock, outcome: "denied", message: "give the user the rights" },
        "scripts may not call TIME": { given: [user("+@all ~* &* -time")], call: lock, outcome: "denied", message: /may not call TIME.*\+time/ },
        "a client that has the plain dialect advises it then": { given: [user("+@all ~* &* -time")], call: lock, outcome: "denied", message: "plain dialect", except: { endpoint: "it has no plain dialect" } },
        "the plain dialect works then": { given: [user("+@all ~* &* -time")], call: { ...lock, plain: true }, outcome: "ran", leaves: all("free") },
        "scripts may not call INFO": { given: [user("+@all ~* &* -info")], call: { ...lock, restartGuard: HOUR }, outcome: "denied", message: /may not call INFO.*restart guard/ },
        "or another command": { given: [user("+@all ~* &* -get")], call: lock, outcome: "denied", message: "ACL LOG" },
    },

    "HTTP proxies": Object.fromEntries(
        [
            ["an answer has a limit", refusal(500, "x".repeat(2 ** 21)), "outage", /more than \d+ KiB/],
            ["an error shows no token", refusal(401, "TOKEN is invalid"), "denied", /^(?!.*correct-password).*is invalid/],
            ["nor does one with the status 200", refusal(200, "ERR TOKEN is odd"), "outage", /^(?!.*correct-password).*is odd/],
            ["the status 403 is a denial", gateway(403, ""), "denied", "give the user the rights"],
            ["also with an error of Redis", refusal(403, "NOPERM no access"), "denied", "give the user the rights"],
            ["a gateway's 403 is not blamed on Redis", gateway(403, "error code: 1003\n"), "denied", /^(?!.*rights).*HTTP 403: error code: 1003.*check the URL/],
            ["a gateway's JSON is quoted by its message", gateway(503, '{"message":"no upstream"}'), "outage", "HTTP 503: no upstream"],
            ["a gateway's page is quoted by its title", gateway(200, "<html><TITLE>Sign in</TITLE>sesame"), "outage", /^(?!.*sesame).*not JSON: Sign in/],
            ["a gateway's text shows no secret", gateway(530, 'bad TOKEN correct-pa c%6Frrect ?key=sesame in ["sesame"]'), "outage", /^(?!.*sesame).*HTTP 530: bad( …| \*{3}){4} in/],
            ["a URL that a password makes invalid is not shown", loginInUrl("me:open/sesame"), "invalid", /^(?!.*(open|sesame))/],
            ["nor is the password in a valid one", loginInUrl("me:sesame"), "outage", /^(?!.*sesame)/, { npm: "it refuses such a URL" }],
        ].map(([name, step, outcome, message, except]) => [name, { given: [step], call: lock, outcome, message, except: { ...onSockets, ...except } }]),
    ),

    extensions: {
        "a duration counts, and a later extension does not shorten it": { call: extend, work: [lasts(DAY)], outcome: "ran" },
        "a short one does not shorten the lock": { call: { ...extend, duration: 1000 }, work: [lasts(HOUR)], outcome: "ran" },
        "one above the restart guard is refused": { given: [fresh], call: { ...extend, restartGuard: HOUR }, outcome: "invalid", message: "restart guard" },
    },

    leases: {
        "a client adopts the command's line": { given: [passOn("ran", { from: { who: "command" } })] },
        "a client adopts JavaScript's JSON": { given: [passOn("ran", { from: { who: "npm" } })] },
        "the command adopts a lock with a key prefix": { given: [passOn("ran", { from: { keyPrefix: "a:" }, to: { who: "command", keyPrefix: "a:" } })] },
        "JavaScript adopts a reader's lock": { given: [passOn("ran", { from: { shared: true }, to: { who: "npm" } })] },
        "the extension finds that a rival has the lock": { given: [passOn("lost", { between: key("lock") })], leaves: all("lock") },
        "a lease with a node on probation can be extended": { given: [passOn("ran", { from: { who: "command" }, edit: withProbation })] },
        "an adopter that cannot identify that node needs all nodes": {
            given: [passOn("outage", { from: { who: "command" }, between: key("revoked", [1]), edit: withProbation })],
        },
        "an expired lease is lost": { given: [passOn("lost", { edit: (lease) => lease.replace(/(?<=valid_until_ms\W+)\d+/, "1") })] },
    },

    defaults: Object.fromEntries(
        [
            ["a call takes them", { call: { op: "lock", defaultHold: 0 }, outcome: "invalid", message: "at least 1" }],
            ["an option of the call wins", { given: [key("lock")], call: { ...lock, defaultWait: DAY }, outcome: "contended" }],
            ["a job keeps its own wait", { given: [key("lock")], call: { ...once, defaultWait: DAY }, outcome: "running" }],
        ].map(([name, row]) => [name, { ...row, except: { command: "its defaults are in a file" } }]),
    ),

    "shared locks": {
        "readers share a lock": {
            call: { ...lock, shared: true },
            work: [meanwhile({ ...lock, shared: true }, "ran"), meanwhile(inspect, "shared")],
            outcome: "ran",
            leaves: all("free"),
        },
        "a reader keeps a writer out": { call: { ...lock, shared: true }, work: [meanwhile(lock, "contended")], outcome: "ran" },
        "a writer keeps a reader out": { call: lock, work: [meanwhile({ ...lock, shared: true }, "contended")], outcome: "ran" },
    },

    "a lock inside the same lock": Object.fromEntries(
        [
            ["a writer in a writer", { wait: 0 }],
            ["a writer that waits in a reader", { outerShared: true, wait: 1000 }],
            ["a reader in a writer", { shared: true, wait: 0 }],
        ].map(([name, settings]) => [`${name} says so`, { call: { op: "nested", ...settings }, outcome: "contended", message: /this (client|command)/ }]),
    ),

    once: {
        "the first replica runs the job, and others see that": { call: once, work: [onAllNodes, meanwhile(once, "running")], outcome: "ran", leaves: all("done") },
        "a job that is done is skipped": { given: [meanwhile(once, "ran")], call: once, outcome: "done" },
        "one of many replicas runs it, and a late one skips it": { given: [together(job, ["ran", ...times(5, "skipped")], { works: 1 })], call: job, outcome: "skipped" },
        "a late replica skips it after a sign of life": { call: job, work: [onAllNodes, meanwhile(job, "skipped")], outcome: "ran" },
        "without a sign of life, it fails": { given: [key("lock")], call: job, outcome: "blocked", message: /may still be working.*`revoke`.*may run again in 60 min/, leaves: all("lock") },
        "also after its wait": { given: [key("lock")], call: { ...job, wait: 1000 }, outcome: "blocked", message: "no sign of life" },
        "a call that may not wait needs no sign of life": { given: [key("lock")], call: { ...job, wait: 0 }, outcome: "skipped" },
        "a replica without a wait fails if the winner's key goes": { given: [key("lock"), after("inspect", key("free"))], call: job, outcome: "blocked", message: "may run again now" },
        "another replica runs it after an error": { given: [meanwhile(job, "failed", [fail])], call: job, outcome: "ran" },
        "the next run is another job": { given: [meanwhile(job, "ran")], call: { ...job, run: 2 }, outcome: "ran" },
        "it is done when it has run, and not while it runs": { given: [meanwhile(job, "ran", [meanwhile(isDone, "undone")])], call: isDone, outcome: "done" },
        "in an outage, that is unknown": { given: [meanwhile(job, "ran"), down(0, 1)], call: isDone, outcome: "outage", except: withoutIsDone },
        "also if one node is enough to tell": { given: [key("done", [0]), down(1)], call: isDone, outcome: "outage", except: withoutIsDone },
        "but not if the others have no winner": { given: [key("lock", [0], 3000), down(1)], call: isDone, outcome: "undone" },
        "a replica that cannot see the nodes reports an outage": { given: [key("lock"), after("inspect", crashed(0, 1, 2))], call: job, outcome: "outage" },
        "a replica that would wait skips it then": { given: [meanwhile(job, "ran")], call: { ...job, wait: HOUR / 2 }, outcome: "skipped" },
        "it ends the wait": { given: [key("done")], call: { ...once, wait: HOUR / 2 }, outcome: "done" },
        "a majority is enough evidence": { given: [key("done", MAJORITY), down(2)], call: once, outcome: "done" },
        "so is one of a winner that is marking its keys": { given: [key("done", [0]), key("lock", [1])], call: once, outcome: "done" },
        "a job that has failed is not done": { call: once, work: [fail], outcome: "failed", leaves: all("free") },
        "a waiter runs it then": { given: [key("lock"), after("inspect", key("free"))], call: { ...once, wait: 20_000 }, outcome: "ran" },
        "a waiter learns that it is done": { given: [key("lock"), after("inspect", key("done"))], call: { ...once, wait: 20_000 }, outcome: "done" },
        "a job that has lost its lock is not done": { call: once, work: [onAllNodes, key("free")], outcome: "lost", leaves: all("free") },
        "nor does it mark the lock of the next replica": { call: once, work: [key("lock")], outcome: "lost", leaves: all("lock") },
        "the mark leaves a record on a minority alone": { given: [key("record", [2])], call: once, outcome: "ran", leaves: ["done", "done", "record"] },
        "the claim of an attempt that failed is no evidence": { given: [key("lock", undefined, 3000)], call: once, outcome: "ran" },
        "nor for a short keep": { given: [key("lock", undefined, 3000)], call: { ...once, ttl: 15_000 }, outcome: "ran" },
        "split votes are no error": { given: [key("lock", [0], 2000), key("rival", [1], 2000)], call: once, outcome: "ran" },
        "a key on a minority is no evidence": { given: [key("lock", [0]), down(1)], call: once, outcome: "blocked", message: "no majority shows a winner" },
        "nor is a mark there": { given: [key("done", [0]), down(1)], call: once, outcome: "blocked" },
        "a mark that expires meanwhile does not let the job run again": { given: [key("done", [0]), down(1), after("inspect", key("free"))], call: once, outcome: "blocked" },
        "the keys of two attempts are no evidence": { given: [key("lock", [0]), key("rival", [1])], call: once, outcome: "blocked" },
        "a record is in the way": { given: [key("record")], call: once, outcome: "blocked", message: "no lock at all", leaves: all("record") },
        "so is a text that expires": { given: [key("foreign")], call: once, outcome: "blocked", message: "a text that expires" },
        "so are readers": { given: [key("readers")], call: once, outcome: "blocked", message: "readers" },
        "so is a revoked lock": { given: [key("revoked")], call: once, outcome: "blocked", message: "revoked" },
        "an outage is an error": { given: [down(0, 1)], call: { ...once, wait: 0 }, outcome: "outage" },
        "without a wait, a short one is not": { given: [(scene) => scene.failOnce()], call: once, outcome: "ran" },
        "nor is one between the claim and its extension": {
            given: [beforeExtension((scene) => scene.failOnce())],
            call: { ...once, wait: HOUR / 2 },
            outcome: "ran",
            except: Object.fromEntries(Object.keys(onBudget).map((client) => [client, "its extensions use up its requests"])),
        },
        "nor is a claim that the nodes have lost": { given: [beforeExtension((scene, node) => scene.set("free", [node]))], call: once, outcome: "ran" },
        "the mark reaches a node that the winner did not have": { given: [key("rival", [2])], call: once, work: [(scene) => scene.dropBeforeMark(2)], outcome: "ran", leaves: all("done"), lasts: HOUR },
        "the plain dialect knows the mark": { given: [meanwhile({ ...once, plain: true }, "ran")], call: { ...once, plain: true }, outcome: "done" },
        "a key prefix applies": { given: [meanwhile({ ...once, keyPrefix: "a:" }, "ran")], call: { ...once, keyPrefix: "a:" }, outcome: "done", leaves: all("free") },
        "a user without fences needs no right to them": { given: [user(`${LEAST} +eval`), key("done")], call: { ...once, fence: false }, outcome: "done" },
        "loaded scripts suffice": { given: [withoutEval], call: once, work: [onAllNodes], outcome: "ran", leaves: all("done"), lasts: HOUR },
        "also with a time of recovery": { given: [withoutEval], call: webhook, work: [onAllNodes], outcome: "ran", leaves: all("done"), lasts: DAY },
        "a job does not run without scripts": { given: [withoutEval, withoutScripts], call: once, outcome: "outage", message: LOAD_SCRIPTS, leaves: all("free") },
        "the lock has that time, and the mark has keep": { call: webhook, work: [onAllNodes, lasts(HOUR), meanwhile(once, "running")], outcome: "ran", leaves: all("done"), lasts: DAY },
        "keep may then exceed the restart guard": { given: [fresh], call: { ...webhook, restartGuard: HOUR }, outcome: "ran", lasts: DAY },
        "without it, keep may equal the guard, and the mark lasts no longer": { given: [fresh], call: { ...once, restartGuard: HOUR }, outcome: "ran", lasts: HOUR },
        "a mark that fails is repeated": {
            given: [user("+@all ~* &*")],
            call: once,
            work: [allow("-set"), (scene) => scene.onDenial(() => scene.allow("+set"))],
            outcome: "ran",
            lasts: HOUR,
        },
        "if it keeps failing, the job has still run": { given: [user("+@all ~* &*")], call: once, work: [allow("-set")], outcome: "ran" },
        "the marks of two winners add up": { given: [key("done", [0]), key("done by a rival", [1])], call: once, outcome: "done" },
    },

    lead: {
        "a leader returns the result of its work": { call: lead, outcome: "ran", leaves: all("free") },
        "also a failure": { call: lead, work: [fail], outcome: "failed" },
        "a candidate waits for the leader": { given: [key("lock", undefined, 500)], call: lead, outcome: "ran" },
        "the next one leads when the work ends": { given: [together(lead, times(3, "ran"), { work: [untilWaiter] })], leaves: all("free") },
        "or when the leader is stopped": { given: [together(lead, times(3, "stopped"), { work: [untilWaiter, stop] })], leaves: all("free") },
        "or when it loses its lock, and it stays a candidate": {
            given: [together(briefLead, times(2, "stopped"), { work: [firstTerm(untilWaiter, beside(meanwhile({ ...revoke, now: true }, "revoked"))), stop], works: 3 })],
            leaves: all("free"),
        },
        "a leader that is alone is elected again": {
            given: [together(briefLead, ["stopped"], { work: [firstTerm(meanwhile(revoke, "revoked")), stop], works: 2, says: { command: "its lock was lost" } })],
        },
        "so is one whose release finds that its lock was gone": { given: [together(lead, ["ran"], { work: [firstKeyVanishes], works: 2 })] },
        "a ttl above the restart guard ends it at once": { call: { ...lead, restartGuard: 1000 }, outcome: "invalid", message: "longer than the restart guard" },
        "a password that stays wrong ends it": { given: [wrongPassword], call: lead, outcome: "denied" },
        "so does a right that the user lacks": { given: [user("+@all ~other:*")], call: lead, outcome: "denied", message: "NOPERM" },
        "also one that only a script needs": { given: [user("+@all ~* &* -time")], call: lead, outcome: "denied" },
        "it survives a right that comes late": {
            given: [user("+@all ~other:*"), (scene) => scene.onDenial(() => scene.allow("~* &*"))],
            call: lead,
            outcome: "ran",
        },
    },

    semaphores: {
        "a free permit is found": { given: [permits(1)], call: permit, work: [meanwhile(permit, "contended")], outcome: "ran" },
        "so many work at a time, and all in the end": { given: [together({ ...permit, wait: HOUR }, times(6, "ran"), { work: [untilInside(2), untilWaiter], most: 2 })] },
        "holders keep others out, until one of them ends": {
            call: permit,
            work: [meanwhile(permit, "ran", [meanwhile(permit, "contended")]), meanwhile({ ...permit, wait: HOUR }, "ran")],
            outcome: "ran",
        },
        "a permit that is released goes to the client that waits for it": {
            given: [permits(1)],
            call: permit,
            work: [beside(meanwhile({ ...permit, wait: HOUR }, "ran")), (scene) => scene.untilWaiter("#2")],
            outcome: "ran",
        },
        "a full semaphore refuses": { given: [permits(1, 2)], call: permit, outcome: "contended", message: /semaphore \S+@1`? has no free permit/ },
        "a waiter gets a permit that becomes free": {
            given: [permits(1), (scene) => scene.set("lock", undefined, 1000, "#2")],
            call: { ...permit, wait: 20_000 },
            outcome: "ran",
        },
        "its wait covers nodes that fail": { given: [(scene) => scene.failOnce()], call: { ...permit, wait: HOUR }, outcome: "ran" },
        "without a wait, that is an error": { given: [down(0, 1)], call: permit, outcome: "outage" },
        "a wrong password ends the wait": { given: [wrongPassword], call: { ...permit, wait: HOUR }, outcome: "denied" },
        "so do scripts that the user may not send": { given: [withoutEval, withoutScripts], call: { ...permit, wait: HOUR }, outcome: "outage", message: LOAD_SCRIPTS },
        "a user without MGET finds the free one of many": { given: [user("+@all ~* &* -mget"), permits(1, 2, 3, 4, 5, 6, 8)], call: { ...permit, permits: 8 }, outcome: "ran" },
        "a limit on attempts ends the wait": { given: [permits(1, 2)], call: { ...permit, wait: HOUR, maxAttempts: 1 }, outcome: "contended", except: { command: "it has no such setting" } },
        "the turn of an earlier release keeps no call from a free permit": {
            given: [permits(1), (scene) => scene.set("lock", undefined, undefined, "#next")],
            call: { ...permit, wait: 300 },
            outcome: "ran",
        },
    },

    // One node has a foreign key, so both others count.
    "the program exits when its call has ended": Object.fromEntries(
        [
            ["a lock is free", lock, [], "ran"],
            ["a finished job is marked", job, [], "ran", "done"],
            ["a job that has failed can run again", job, [fail], "failed"],
            ["so can one that has reached its limit", { ...job, renewUpTo: 5000 }, [hang], "lost"],
            ["a leader that was stopped has freed its lock", lead, [stop], "stopped"],
            ["so has one whose work has failed", lead, [fail], "failed"],
        ].map(([name, call, work, outcome, left = "free"]) => [
            name,
            { given: [key("foreign", [0]), withoutScripts], call: { ...call, exits: true }, work, outcome, leaves: ["foreign", left, left] },
        ]),
    ),
    revoke: {
        "a free lock is not revoked": { call: revoke, outcome: "free", leaves: all("free") },
        "a lock is revoked until it expires": { given: [key("lock")], call: revoke, outcome: "revoked", leaves: all("revoked") },
        "its holder learns that": { call: lock, work: [meanwhile(revoke, "revoked"), meanwhile(lock, "contended")], outcome: "lost" },
        "with `now` it is free at once": { given: [key("lock")], call: { ...revoke, now: true }, outcome: "revoked", leaves: all("free") },
        "a key that its holder repairs after the look is revoked too": {
            given: [key("lock", MAJORITY), (scene) => scene.beforeCommand("replace", 0, () => scene.set("lock", [2]))],
            call: revoke,
            outcome: "revoked",
            leaves: all("revoked"),
        },
        "also where it has replaced a reservation": {
            given: [key("lock", MAJORITY), key("reserved", [2]), (scene) => scene.beforeCommand("replace the holder", 2, () => scene.set("lock", [2]))],
            call: revoke,
            outcome: "revoked",
            leaves: all("revoked"),
        },
        "readers are revoked": { given: [key("readers")], call: revoke, outcome: "revoked", leaves: all("revoked") },
        "a record on one node stops it on all": {
            given: [key("lock", MAJORITY), key("hash", [2])],
            call: revoke,
            outcome: "refused",
            message: "no lock at all",
            leaves: ["lock", "lock", "hash"],
        },
        "a hash of a file is no token": { given: [key("lock", undefined, Infinity)], call: { ...revoke, foreign: true }, outcome: "refused" },
        "another library's lock is refused": { given: [key("foreign")], call: revoke, outcome: "refused", message: "other libraries", leaves: all("foreign") },
        "unless it is meant": { given: [key("foreign")], call: { ...revoke, foreign: true }, outcome: "revoked", leaves: all("revoked") },
        "a record that replaces the lock after the look stays": {
            given: [key("lock"), (scene) => scene.beforeCommand("replace", 2, () => scene.set("record", [2]))],
            call: revoke,
            outcome: "revoked",
            leaves: ["revoked", "revoked", "record"],
        },
        "a node that does not answer is left alone": {
            given: [key("lock", MAJORITY), key("hash", [2]), (scene) => scene.silence(2)],
            call: { ...revoke, nodeTimeout: 5000 },
            outcome: "revoked",
            leaves: ["revoked", "revoked", "hash"],
        },
        "too few answers are an error": { given: [key("lock"), down(0, 1)], call: revoke, outcome: "outage" },
        "the plain dialect revokes its lock": { given: [key("lock")], call: { ...revoke, plain: true }, outcome: "revoked", leaves: all("revoked") },
        "and no hash that expires": { given: [key("hash", undefined, HOUR)], call: { ...revoke, plain: true, foreign: true }, outcome: "refused", leaves: all("hash") },
        "loaded scripts suffice": { given: [user(LEAST), key("lock")], call: revoke, outcome: "revoked", leaves: all("revoked") },
        "a missing script is an error": { given: [user(LEAST), key("lock"), withoutScript("replace")], call: revoke, outcome: "outage", message: LOAD_SCRIPTS, leaves: all("lock") },
        "and so are missing scripts": { given: [user(LEAST), key("lock"), withoutScripts], call: revoke, outcome: "outage", message: LOAD_SCRIPTS, leaves: all("lock") },
    },

    inspect: {
        ...Object.fromEntries(
            [
                ["free", "free"],
                ["lock", "held"],
                ["done", "done"],
                ["revoked", "revoked"],
                ["readers", "shared"],
                ["foreign", "held"],
            ].map(([content, outcome]) => [`a majority with ${content} is ${outcome}`, { given: [key("rival", [2]), key(content, MAJORITY)], call: inspect, outcome }]),
        ),
        "split votes are undecided": { given: [key("lock", [0]), key("rival", [1])], call: inspect, outcome: "undecided" },
        "the plain dialect sees the same": { given: [key("done")], call: { ...inspect, plain: true }, outcome: "done" },
    },

    settings: Object.fromEntries(
        [
            ["a restart guard with the plain dialect", { ...lock, plain: true, restartGuard: HOUR }, "the plain dialect has no restart guard"],
            ["a fence retention with it", { ...lock, plain: true, fenceRetention: HOUR }, "no fences to retain"],
            ["a short fence retention", { ...lock, fenceRetention: 1000 }, "a minute or longer"],
            ["a restart guard of zero", { ...lock, restartGuard: 0 }, "the restart guard must be 1 ms to 100 years", { endpoint: "a `Ttl` cannot be zero" }],
            ["a ttl above the restart guard", { ...lock, restartGuard: 1000 }, "the ttl is longer than the restart guard"],
            ["a keep above it", { ...once, restartGuard: 60_000 }, /`keep`.*`restartGuard`.*`recoverAfter`/],
            ["a time of recovery above it", { ...webhook, restartGuard: 60_000 }, "at most the restart guard"],
            ["one that could be taken for a claim", { ...webhook, recoverAfter: 9999 }, "at least 10 s"],
            ["a ttl of zero", { ...lock, ttl: 0 }, /ttl.* 1/],
            ["a ttl that drift uses up", { ...lock, ttl: 2 }, "drift"],
            ["a node timeout of zero", { ...lock, nodeTimeout: 0 }, /node ?timeout/i],
            ["a longest hold of zero", { ...lock, renewUpTo: 0 }, "at least 1", { endpoint: "it takes any `Renewal`, and reports the loss" }],
            ["a name of the library's own", { ...lock, name: "redlatch:job" }, "redlatch:"],
            ["several resources with the plain dialect", { ...lock, plain: true, name: ["{a}1", "{a}2"] }, /one (resource|key)/],
            ["a shared lock with it", { ...lock, plain: true, shared: true }, "shared"],
            ["a shared job", { ...once, shared: true }, "cannot be shared"],
            ["a wait as long as the keep", { ...once, wait: HOUR }, "the wait must be shorter"],
            ["a shared permit", { ...permit, shared: true }, "cannot be shared"],
            ["no permits", { ...permit, permits: 0 }, "1 to 100 permits"],
            ["too many permits", { ...permit, permits: 101 }, "1 to 100 permits"],
        ].map(([name, call, message, except]) => [`${name} is refused`, { call, outcome: "invalid", message, except }]),
    ),
};
