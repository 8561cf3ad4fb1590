// A token server that revokes everything when a refresh token is used for the second time.
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * Starts it on this machine. Its access tokens last for `seconds`. The entries of `faults` spoil
 * the next refreshes: `busy` refuses one, and `lost` uses the token but loses the answer.
 */
export async function startProvider({ seconds = 5, log = () => {} } = {}) {
    let [current, logins] = [undefined, 0];
    const provider = {
        refreshes: 0,
        refreshedAt: 0,
        isRevoked: false,
        faults: [],
        /** Returns an account whose access token has expired. */
        logIn() {
            Object.assign(provider, { refreshes: 0, isRevoked: false, faults: [] });
            current = randomUUID();
            return { version: 1000 * logins++, accessToken: "expired", refreshToken: current, expiresAt: 0 };
        },
        close: () => (server.closeAllConnections(), server.close()),
    };
    const server = http.createServer(async (request, response) => {
        // An idle connection could time out just as the next refresh arrives. The worker cannot
        // tell that from a lost answer, so the user would have to log in again.
        response.setHeader("connection", "close");
        const token = new URLSearchParams(await text(request)).get("refresh_token");
        const fault = provider.faults.shift();
        if (fault === "busy") return response.writeHead(429).end();
        provider.isRevoked ||= token !== current;
        if (provider.isRevoked) {
            log("a refresh token was used twice: all tokens are revoked");
            return response.writeHead(400).end('{"error":"invalid_grant"}');
        }
        current = randomUUID();
        provider.refreshes += 1;
        log(`refresh ${provider.refreshes}`);
        await sleep(300);
        provider.refreshedAt = Date.now();
        if (fault === "lost") return response.writeHead(504).end();
        response.end(JSON.stringify({ access_token: randomUUID(), refresh_token: current, expires_in: seconds }));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    return Object.assign(provider, { url: `http://127.0.0.1:${server.address().port}/token` });
}
