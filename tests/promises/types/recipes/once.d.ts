import type { JobOptions } from "../base/options.js";
import { Client } from "../client/client.js";
import { type Work } from "../client/work.js";
export type Outcome<T> = {
    readonly state: "ran";
    readonly output: T;
} | {
    readonly state: "done" | "running";
};
export declare function once<T>(redlatch: Client, job: string, run: string | number | Date, keep: number, ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]): Promise<T | null>;
export declare function runOnce<T>(redlatch: Client, job: string, run: string | number | Date, keep: number, ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]): Promise<Outcome<T>>;
export declare function isDone(redlatch: Client, job: string, run: string | number | Date): Promise<boolean>;
