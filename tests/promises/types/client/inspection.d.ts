import type { NodeError } from "../base/error.js";
export interface Inspection {
    readonly state: "free" | "held" | "undecided";
    readonly shared?: true;
    readonly done?: true;
    readonly revoked?: true;
    readonly remaining?: number;
    readonly nodes: readonly NodeSighting[];
}
export interface NodeSighting {
    readonly node: string;
    readonly state: "free" | "taken" | "unknown";
    readonly remaining?: number;
    readonly fence?: number;
    readonly error?: NodeError;
}
