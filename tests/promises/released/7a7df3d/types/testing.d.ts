import { Redlatch } from "./index.js";
export declare class FakeRedlatch extends Redlatch {
    constructor();
    contend(resource: string): void;
    free(resource: string): void;
    lose(resource: string): Promise<void>;
    fail(): void;
    reset(): void;
}
