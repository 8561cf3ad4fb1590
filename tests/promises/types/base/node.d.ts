export interface AbortSignalLike {
    readonly aborted: boolean;
    readonly reason: any;
    addEventListener(type: "abort", listener: () => void, options?: {
        once?: boolean;
    }): void;
    removeEventListener(type: "abort", listener: () => void): void;
}
declare global {
    interface AbortSignal {
    }
}
export type Signal = "aborted" extends keyof AbortSignal ? AbortSignal : AbortSignalLike;
export type Reply = null | number | bigint | string | readonly Reply[];
export interface Node {
    readonly name?: string;
    readonly address?: string | undefined;
    readonly prefersHashes?: boolean | undefined;
    readonly scriptHeader?: string | undefined;
    readonly isHttp?: boolean | undefined;
    send(args: string[], options: {
        signal: Signal;
    }): Promise<Reply>;
    readonly isOrdered?: boolean | undefined;
    readonly allowsBatches?: boolean | undefined;
    subscribe?(channel: string, listener: (message: string) => void, subscription: Subscription): Promise<unknown>;
}
export interface Subscription {
    readonly signal: Signal;
    abort(): void;
}
