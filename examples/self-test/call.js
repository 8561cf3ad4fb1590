// Calls the steps of worker.ts, and explains the platform's errors.
import { randomUUID } from "node:crypto";

/** @import { Steps } from "./worker.js" */
/**
 * @typedef {<Step extends keyof Steps>(step: Step, ...args: Parameters<Steps[Step]>)
 *     => Promise<Awaited<ReturnType<Steps[Step]>>>} Call
 */

/** The Worker gave no answer. The message says what to do. */
export class PlatformError extends Error {}

/** The connection to the Worker failed. */
export class NetworkError extends PlatformError {}

/** A call of Redlatch threw an error in the Worker. */
export class StepError extends Error {}

/**
 * Creates a function that calls the Worker. All its calls share a new, random key prefix.
 * @param {string} url
 * @param {string} secret
 * @returns {Call}
 */
export function createCall(url, secret, timeout = 60_000) {
    const id = randomUUID();

    return async (step, ...args) => {
        const signal = AbortSignal.timeout(timeout);

        /** @type {(error: { cause?: { code?: string } }) => never} */
        const explain = ({ cause }) => {
            if (signal.aborted) {
                const hint = "Upgrade Redlatch: before 0.1.7, a deployed Worker can hang.";
                throw new PlatformError(`no answer in ${timeout / 1000} s. ${hint}`);
            }

            const reason = cause?.code ?? "invalid request";
            throw new NetworkError(`cannot reach the Worker (${reason}). Check its URL.`);
        };

        const response = await fetch(new URL(`/${id}/${step}`, url), {
            method: "POST",
            headers: { authorization: `Bearer ${secret}` },
            body: JSON.stringify(args),
            redirect: "manual",
            signal,
        }).catch(explain);
        const body = await response.text().catch(explain);

        const isAnswer = response.ok && response.headers.get("content-type")?.includes("json");
        if (!isAnswer) throw new PlatformError(explainPage(response.status, body));

        const { result, error } = JSON.parse(body);
        if (error) throw new StepError(error);
        return result;
    };
}

/**
 * The codes are from https://developers.cloudflare.com/workers/observability/errors/.
 * @param {number} status
 * @param {string} page
 */
function explainPage(status, page) {
    if (status === 401)
        return "the Worker rejected the secret. Deploy it with the same SELF_TEST_SECRET.";

    const code = /error[\W_]*(?:code\W*)?(1[01]\d\d)\b/i.exec(page)?.[1];
    if (code === "1102") {
        return "Cloudflare ended the request for its CPU time (error 1102). The free plan allows 10 ms: use a paid plan. If you have one, upgrade Redlatch.";
    }
    if (code === "1027")
        return "the free plan's daily requests are used up (error 1027). Try again tomorrow.";

    const detail = code ? ` (Cloudflare's error ${code})` : "";
    return `unexpected answer with status ${status}${detail}. Check the URL, and see \`npx wrangler tail\`.`;
}
