// Loads the simulator (src/lib.rs).
import url from "../../../target/site/playground.wasm?url";

/** Returns a function that runs a plan with a lock, and returns the history. */
export async function simulator() {
    const { instance } = await WebAssembly.instantiateStreaming(fetch(url));
    const { memory, text, simulate } = instance.exports;
    // The memory may grow, and is another one then.
    const bytes = (length) => {
        const start = text(length);
        return new Uint8Array(memory.buffer, start, length);
    };
    return ({ seed, faults }, { isNaive, isGuarded }) => {
        const input = new TextEncoder().encode(JSON.stringify(faults));
        bytes(input.length).set(input);
        return JSON.parse(new TextDecoder().decode(bytes(simulate(seed, isNaive, isGuarded))));
    };
}
