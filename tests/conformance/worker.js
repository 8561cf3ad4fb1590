// One workerd for all rows. Each call is an invocation, which asks this process to do its work.
import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { FRESH } from "../kit/paths.js";
import { close, listen, text } from "../kit/stub.js";
import { ask, startWorkerd } from "../kit/worker.js";

const program = `
    import * as npm from "redlatch";
    import { connect } from "redlatch/connect";
    import { withConnect } from ${JSON.stringify(join(import.meta.dirname, "javascript.js"))};

    export default {
        async fetch(request) {
            if (!request.url.endsWith("/call")) return new Response();

            const { call, nodes, workUrl } = await request.json();
            const work = async (fence) => (await fetch(workUrl, { method: "POST", body: String(fence) })).text();
            return Response.json(await withConnect({ ...npm, connect }, call, nodes, work));
        },
    };`;

/** Returns a client as those of clients.js. */
export async function useWorker() {
    const works = new Map();
    const server = await listen(async (request, response) => {
        const ending = await works.get(request.url)(await text(request));
        response.writeHead(200, { connection: "close" }).end(ending);
    });

    const file = join(FRESH, "conformance-worker.js");
    writeFileSync(file, program);
    const worker = await startWorkerd(file);
    after(() => Promise.all([worker.close(), close(server)]));

    return async (call, nodes, work) => {
        const path = `/${randomUUID()}`;
        works.set(path, work);

        const body = JSON.stringify({ call, nodes, workUrl: `http://127.0.0.1:${server.address().port}${path}` });
        const response = await ask(`${worker.url}/call`, { method: "POST", body });
        return response.ok ? response.json() : { outcome: "crashed", message: worker.log() };
    };
}
