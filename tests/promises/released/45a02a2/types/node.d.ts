export interface AbortSignalLike {
    readonly aborted: boolean;
    readonly reason: any;
    addEventListener(type: "abort", listener: () => void, options?: {
        once?: boolean;
    }): void;
    removeEventListener(type: "abort", listener: () => void): void;
}
export type Signal = typeof globalThis extends {
    AbortSignal: {
        prototype: infer S;
    };
} ? S : AbortSignalLike;
export type Reply = null | number | bigint | string | readonly Reply[];
export interface Node {
    readonly name?: string;
    readonly isHttp?: boolean;
    send(args: string[], options: {
        signal: Signal;
    }): Promise<Reply>;
}
