import type { Signal } from "../base/node.js";
import type { Lock } from "../lock/lock.js";
export type Work<T> = (signal: Signal, lock: Lock) => Promise<T> | T;
