// The network between a client and a server, which can be slow, lose packets and change them.
import { once } from "node:events";
import net from "node:net";
import { SHARED_HOST, bind } from "./ports.js";

/** Listens until the test ends. Returns the port. */
export function serve(test, onConnection) {
    const listener = new Listener(onConnection);
    test.after(() => listener.close());
    return listener.listen().then(() => listener.port);
}

/** Starts a relay to this port, which listens until the test ends. */
export function startRelay(test, port, settings) {
    const relay = new Relay(port, settings);
    test.after(() => relay.close());
    return relay.listen();
}

class Listener {
    port;
    #sockets = new Set();
    #server;

    constructor(onConnection) {
        this.#server = net.createServer({ noDelay: true }, (socket) => {
            this.#sockets.add(socket);
            socket.on("error", () => {}).on("close", () => this.#sockets.delete(socket));
            onConnection(socket);
        });
    }

    /** After `close`, it listens on the same port again. */
    async listen(host = SHARED_HOST) {
        if (this.port === undefined) this.port = await bind(this.#server, host);
        else await once(this.#server.listen(this.port, host), "listening");
        return this;
    }

    /** Closes all connections, and refuses new ones. */
    close() {
        this.#server.close();
        for (const socket of this.#sockets) socket.destroy();
    }
}

/** Forwards connections. A test sets its fields at any time, or passes them as `settings`. */
export class Relay extends Listener {
    /** The port to which new connections lead. */
    target;
    /** The address from which the server sees them come. */
    localAddress;
    /** Delays each answer, in ms. */
    roundTrip = 0;
    /** New connections are stalled from the start. */
    isDown = false;
    /** If set, it gets each new connection instead of the server. */
    refuse;
    /**
     * Each gets some bytes and their route, and returns the bytes to forward, or nothing. While its
     * promise is pending, later bytes wait behind these.
     */
    onRequest = (bytes) => bytes;
    onAnswer = (bytes) => bytes;
    /** All connections so far, in their order. */
    routes = [];

    constructor(target, settings = {}) {
        super((client) => {
            if (this.refuse) this.refuse(client);
            else this.routes.push(new Route(this, client));
        });
        Object.assign(this, { target }, settings);
    }

    /** Stalls the open connections, while new ones work. Returns the function that ends it. */
    stall() {
        const stalled = [...this.routes];
        for (const route of stalled) route.isStalled = true;
        return () => {
            for (const route of stalled) route.resume();
        };
    }

    /** Silences the open connections for good, as a load balancer does with idle ones. */
    forget() {
        for (const route of this.routes) route.isForgotten = true;
    }

    close() {
        super.close();
        for (const route of this.routes) route.closeServer();
    }
}

/** One connection through a relay. */
class Route {
    /** Whether the client's bytes wait, as they do in its kernel while packets are lost. */
    isStalled;
    losesAnswers = false;
    isForgotten = false;
    wasReset = false;
    /** How often the client has written after an answer, or for the first time. */
    roundTrips = 0;
    #isAnswered = true;
    #stalled = [];
    /** The end of the queue of each direction. */
    #queues = { request: Promise.resolve(), answer: Promise.resolve() };
    #relay;
    #server;

    constructor(relay, client) {
        const { target: port, localAddress } = relay;
        this.client = client;
        this.isStalled = relay.isDown;
        this.#relay = relay;
        this.#server = net.connect({ port, host: SHARED_HOST, localAddress, noDelay: true });

        this.#forwardRequests();
        this.#forwardAnswers();
    }

    get hasServerClosed() {
        return this.#server.closed;
    }

    /** Delivers what was stalled, unless a reset has discarded it. */
    resume() {
        this.isStalled = false;
        for (const step of this.#stalled.splice(0)) this.#queue("request", step);
    }

    /** Holds back each `request` or each `answer` until the promise resolves. */
    hold(direction, promise) {
        this.#queue(direction, () => promise);
        return promise;
    }

    closeServer() {
        this.#server.destroy();
    }

    #queue(direction, step) {
        // A hook may fail after its test has ended. That only ends the connection.
        const close = () => this.closeServer();
        this.#queues[direction] = this.#queues[direction].then(step).catch(close);
    }

    #forwardRequests() {
        const send = (step) =>
            this.isStalled ? this.#stalled.push(step) : this.#queue("request", step);
        const deliver = async (bytes) => {
            const request = await this.#relay.onRequest(bytes, this);
            if (request && !this.isForgotten) this.#server.write(request);
        };

        this.client.on("data", (bytes) => {
            if (this.#isAnswered) this.roundTrips += 1;
            this.#isAnswered = false;
            send(() => deliver(bytes));
        });
        this.client.on("end", () => send(() => this.#server.end()));
        this.client.on("error", () => {
            this.wasReset = true;
            // The client's kernel discards its bytes, but those that have left it still arrive.
            if (this.isStalled) this.closeServer();
            else send(() => this.#server.end());
        });
    }

    #forwardAnswers() {
        const send = (step) => {
            const { roundTrip } = this.#relay;
            if (roundTrip) setTimeout(() => this.#queue("answer", step), roundTrip);
            else this.#queue("answer", step);
        };
        const deliver = async (bytes) => {
            const answer = await this.#relay.onAnswer(bytes, this);
            if (!answer || this.isForgotten) return;

            this.#isAnswered = true;
            this.client.write(answer);
        };

        this.#server.unref().on("error", () => {});
        this.#server.on("data", (bytes) => this.losesAnswers || send(() => deliver(bytes)));
        this.#server.on("close", () => send(() => this.client.end()));
    }
}

/** The ways in which `startCutter` breaks a connection. */
export const CUTS = ["a reset before the command", "a close before the answer"];

/**
 * A relay that breaks the connection of every other command that has `name` in it, so that only
 * repetitions get an answer. It spares `GET`, and a script's text after a refused hash.
 */
export async function startCutter(test, port, name, cut) {
    const cutter = await startRelay(test, port, { cuts: 0 });
    let isRepetition = false;

    cutter.onRequest = (bytes, route) => {
        route.hasName = bytes.includes(name);
        if (route.hasName && !/["\n]GET["\r]/.test(bytes)) {
            route.isCut = !isRepetition;
            isRepetition = route.isCut;
            if (route.isCut) cutter.cuts += 1;
        }
        if (!route.isCut || cut !== CUTS[0]) return bytes;

        route.client.resetAndDestroy();
        route.closeServer();
    };
    cutter.onAnswer = (bytes, route) => {
        if (route.hasName && /NOSCRIPT|403 Forbidden/.test(bytes) && !route.isCut) {
            isRepetition = true;
        }
        if (!route.isCut) return bytes;

        route.client.destroy();
        route.closeServer();
    };
    return cutter;
}
