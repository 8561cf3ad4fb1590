// Calls `tcp_worker.rs` of the conformance clients, from the folder that has its module.
import { RpcStub } from "cloudflare:workers";
import { initSync, run } from "./core.js";
import module from "./core.wasm";

initSync({ module });

/** Those of `env`, and some that only look like one. */
function bindingsOf(env) {
    return {
        ...env,
        promising: { connect: async (place) => env.FIRST.connect(place) },
        noMethod: {},
        noSocket: { connect: () => ({}) },
        stub: new RpcStub({}),
    };
}

export default {
    async fetch(request, env) {
        const input = await request.json().catch(() => ({}));
        const work = async () => (await fetch(input.workUrl)).text();
        const bindings = [input.binding ?? []].flat().map((name) => bindingsOf(env)[name]);
        return Response.json(await run({ ...input, work, bindings, otherBinding: env.SECOND }));
    },
};
