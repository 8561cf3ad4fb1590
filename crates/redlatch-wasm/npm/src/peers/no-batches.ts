// Edge runtimes get no batches, so that their bundles need not carry the code and the script. This
// file is their `#batch`, and `batcher.ts` is that of Node: see src/package.json.

export function addBatches(_peer: object, _node: object): void {}

export function expectRelease(_lock: object, _options: object): void {}
