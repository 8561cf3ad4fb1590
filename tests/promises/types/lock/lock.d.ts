import { type LostError } from "../base/error.js";
export declare class Lock {
    readonly resources: readonly string[];
    get fence(): number;
    remaining(): number;
    get isValid(): boolean;
    get validUntil(): number;
    get isAtRisk(): boolean;
    get lost(): Promise<LostError>;
    get settled(): Promise<void>;
    check(): Promise<number>;
    extend(ms?: number): Promise<void>;
    release(): Promise<void>;
    [Symbol.asyncDispose](): Promise<void>;
}
