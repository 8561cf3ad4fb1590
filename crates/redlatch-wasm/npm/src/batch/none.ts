// Edge runtimes get no batches, so that their bundles need not carry the code and the script. The
// build for Node puts `batcher.ts` in place of this file; the others drop the calls.

export function addBatches(_peer: object, _node: object): void {}

export function expectRelease(_lock: object, _options: object): void {}
