import type { TimeSource } from "./clock.js";
import type { Signal } from "./node.js";
export interface ClientOptions extends Omit<JobOptions, "shared" | "signal"> {
    readonly plain?: boolean;
    readonly restartGuard?: number;
    readonly fenceRetention?: number;
    readonly keyPrefix?: string;
    readonly acceptOtherNodes?: boolean;
    readonly clock?: TimeSource;
}
export interface LockOptions {
    readonly signal?: Signal | undefined;
    readonly wait?: number;
    readonly maxAttempts?: number;
    readonly retryDelay?: readonly [min: number, max: number];
    readonly nodeTimeout?: number;
    readonly minValidity?: number;
    readonly drift?: number;
    readonly renewUpTo?: number;
    readonly fence?: boolean;
    readonly shared?: boolean;
    readonly waitUntil?: (work: Promise<void>) => void;
    readonly releaseInBackground?: boolean;
}
export interface JobOptions extends LockOptions {
    readonly recoverAfter?: number;
}
