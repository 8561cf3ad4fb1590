import { upstash, upstashFromEnv, webdis } from "redlatch";

export function nodesOf(env) {
    if (!env.NODES) return [upstashFromEnv(env)];
    // [{ "url": …, "token": … }] for Upstash, [{ "url": …, "user": …, "password": … }] for Webdis.
    return JSON.parse(env.NODES).map((node) => ("token" in node ? upstash(node) : webdis(node)));
}
