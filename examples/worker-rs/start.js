// Three Redis servers, a proxy before each, a token server and the worker: all on this machine,
// until Ctrl-C.
import { startFleet } from "../../tests/kit/fleet.js";
import { startRustWorker } from "../../tests/kit/worker.js";
import { startProvider } from "../worker/provider.js";

const [fleet, provider] = await Promise.all([startFleet(["peer", "peer", "peer"]), startProvider({ log: console.log })]);
await fleet.actions.redis({ node: 0, args: ["HSET", "account:demo", "json", JSON.stringify(provider.logIn())] });
const port = Number(process.env.PORT ?? 8787);
const worker = await startRustWorker(process.argv[2], fleet.config.nodes, { port, tokenUrl: provider.url });
console.log(`try: curl -X POST ${worker.url}/call`);
