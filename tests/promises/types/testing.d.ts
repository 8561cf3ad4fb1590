import type { ClientOptions } from "./base/options.js";
import { Redlatch } from "./index.js";
export declare class FakeRedlatch extends Redlatch {
    constructor(options?: ClientOptions);
    contend(resource: string): void;
    free(resource: string): void;
    startJob(job: string, run: string | number | Date): void;
    finishJob(job: string, run: string | number | Date): void;
    crashJob(job: string, run: string | number | Date): void;
    forgetJob(job: string, run: string | number | Date): void;
    lose(resource: string): Promise<void>;
    fail(): void;
    recover(): void;
    reset(): void;
    close(): Promise<void>;
}
