// What an adapter tells its clients about a node's server, so that they notice a restart (R23).

/** The replies to `INFO` on one connection. */
export interface ServerInfo {
    readonly server: string;
    readonly persistence: string;
    /** When they arrived, by `performance.now()`. */
    readonly readAt: number;
    /** Set if the user may not read `INFO`: how many attempts to connect have failed so far. */
    readonly failures: number | undefined;
    /** When the server was first seen to be back from its latest restart, if it was. */
    readonly restartedAt: number | undefined;
}

/** A client's interest in one of its nodes, while it has locks. */
export interface Follower {
    /** Called when `WatchedServer.latest` has changed. */
    update(): void;
    /** Returns `true` if a lock needs a connection even without a command to send. */
    isWatching(): boolean;
    reconnectDelay(): number;
}

export interface WatchedServer {
    readonly latest: ServerInfo | undefined;
    /** How many connections the node has had. */
    readonly connections: number;
    readonly hasSentinels: boolean;
    readonly followers: Set<Follower>;
    /** Set by the first client without a restart guard. Until then, the node gets no `INFO`. */
    isWanted: boolean;
}
