// Finds the Redis Cluster slot of a key, as wire/keys.rs of the core does. Calling the module for
// it would slow down each call.
import { encode } from "../base/text.js";

/** Returns the hash tag of a name, if it has one. */
export function hashTag(name: string): string | undefined {
    return /^[^{]*\{([^}]+)\}/.exec(name)?.[1];
}

export function slotOf(key: string): number {
    // CRC-16/XMODEM, as the Redis Cluster specification requires.
    let crc = 0;
    for (const byte of encode(hashTag(key) ?? key)) {
        crc ^= byte << 8;
        for (let bit = 0; bit < 8; bit += 1) crc = (crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0);
    }
    return crc & 16_383;
}
