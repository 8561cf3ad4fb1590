import { type Client, type Work } from "./client.js";
import { type LockOptions } from "./options.js";
/**
 * The result of {@link runOnce}: this client `ran` the job, another one has finished it (`done`),
 * or another one is `running` it and may still fail.
 */
export type Outcome<T> = {
    readonly state: "ran";
    readonly output: T;
} | {
    readonly state: "done" | "running";
};
/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
 * resolves to `null`; with `wait`, when the job is done or that time has passed.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember it for
 * `keep` ms: longer than replicas can be late, the `wait` included. If `work` throws, or the
 * `signal` aborts before it has ended, another replica that waits or asks later runs the job. If
 * the process crashes, or most nodes crash just as `work` starts, no replica runs the job until
 * `keep` is over.
 *
 * Rejects with `LostError` if the lock was lost before `work` was done, and with `BlockedError` if
 * something is in the way but no majority shows that another client has won the run.
 */
export declare function once<T>(redlatch: Client, job: string, run: string | number | Date, keep: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T | null>;
/** Like {@link once}, but says whether a job that was skipped is done or still running. */
export declare function runOnce<T>(redlatch: Client, job: string, run: string | number | Date, keep: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<Outcome<T>>;
/** Whether a client has finished `job` for this `run`. */
export declare function isDone(redlatch: Client, job: string, run: string | number | Date): Promise<boolean>;
