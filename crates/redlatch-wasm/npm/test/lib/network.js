// A network between a client and a server, which can be slow and lose packets.
import { once } from "node:events";
import net from "node:net";
import { port as reservePort } from "./processes.js";

/** Listens until the test ends. Returns the port. */
export async function serve(test, onConnection) {
    const sockets = [];
    const server = net.createServer({ noDelay: true }, (socket) => {
        sockets.push(socket.on("error", () => {}));
        onConnection(socket);
    });
    test.after(() => {
        server.close();
        for (const socket of sockets) socket.destroy();
    });
    await once(server.listen(await reservePort(), "127.0.0.1"), "listening");
    return server.address().port;
}

/** Forwards to `port`. While `isDown`, new connections are stalled from the start. */
export async function startNetwork(test, port) {
    const network = { roundTrip: 0, isDown: false, isRefusing: false, routes: [] };
    network.port = await serve(test, (client) => {
        if (network.isRefusing) return client.resetAndDestroy();
        network.routes.push(new Route(network, client, port));
    });

    /** Stalls the open connections, while new ones work. Returns the function that ends it. */
    network.stall = () => {
        const stalled = [...network.routes];
        for (const route of stalled) route.isStalled = true;
        return () => {
            for (const route of stalled) route.resume();
        };
    };
    return network;
}

/** The ways in which `startCutter` breaks a connection. */
export const CUTS = ["a reset before the command", "a close before the answer"];

/**
 * Forwards to `port`, and breaks the connection of every other command that has `name` in it, so
 * that only repetitions get an answer. It spares `GET`, and a script's text after a refused hash.
 */
export async function startCutter(test, port, name, cut) {
    const cutter = { cuts: 0 };
    let isRepetition = false;

    cutter.port = await serve(test, (client) => {
        const server = net.connect({ port, host: "127.0.0.1", noDelay: true });
        let hasName = false;
        let isCut = false;

        client.on("data", (bytes) => {
            hasName = bytes.includes(name);
            if (hasName && !/["\n]GET["\r]/.test(bytes)) {
                isCut = !isRepetition;
                isRepetition = isCut;
                if (isCut) cutter.cuts += 1;
            }
            if (isCut && cut === CUTS[0]) client.resetAndDestroy();
            else server.write(bytes);
        });
        server.on("data", (bytes) => {
            if (isCut) return client.destroy();
            if (hasName && /NOSCRIPT|403 Forbidden/.test(bytes)) isRepetition = true;
            client.write(bytes);
        });
        client.on("close", () => server.destroy());
        server.on("close", () => client.end()).on("error", () => {});
    });
    return cutter;
}

/** One connection through the network. */
class Route {
    /** Whether the client's bytes wait, as they do in its kernel while packets are lost. */
    isStalled;
    losesAnswers = false;
    wasReset = false;
    /** How often the client has written after an answer, or for the first time. */
    roundTrips = 0;
    #isAnswered = true;
    #waiting = [];
    #server;

    constructor(network, client, port) {
        this.client = client;
        this.isStalled = network.isDown;
        this.#server = net.connect({ port, host: "127.0.0.1", noDelay: true }).unref();

        const send = (step) => (this.isStalled ? this.#waiting.push(step) : step());
        client.on("data", (bytes) => send(() => this.#server.write(bytes)));
        client.on("data", () => {
            if (this.#isAnswered) this.roundTrips += 1;
            this.#isAnswered = false;
        });
        client.on("end", () => send(() => this.#server.end()));
        client.on("error", () => {
            this.wasReset = true;
            this.#server.destroy();
        });

        const answer = (step) => (network.roundTrip ? setTimeout(step, network.roundTrip) : step());
        const deliver = (bytes) => {
            this.#isAnswered = true;
            client.write(bytes);
        };
        this.#server.on("data", (bytes) => this.losesAnswers || answer(() => deliver(bytes)));
        this.#server.on("close", () => answer(() => client.end())).on("error", () => {});
    }

    get hasServerClosed() {
        return this.#server.closed;
    }

    /** Delivers what has waited, unless a reset has discarded it. */
    resume() {
        this.isStalled = false;
        for (const step of this.#waiting.splice(0)) step();
    }
}
