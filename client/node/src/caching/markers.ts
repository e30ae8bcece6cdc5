// What get-or-load stores in a key besides values. See docs/internals/formats.md#cached-values.
import type { Binary } from "../wire/protobuf";

const RESERVED = "\0holdfast:";
const ESCAPED = Buffer.from(`${RESERVED}value:`);
const LOADING = Buffer.from(`${RESERVED}loading`);
export const UNCLAIMED = Buffer.from(`${RESERVED}unclaimed`);
export const ABSENT = Buffer.from(`${RESERVED}absent`);
const HIDDEN_MAX = 10_000;

export function awaitsValue(value: Buffer | undefined): boolean {
  return value?.[0] === 0 && (value.equals(LOADING) || value.equals(UNCLAIMED));
}

export function isMarker(value: Buffer | undefined): boolean {
  return value?.[0] === 0 && (awaitsValue(value) || value.equals(ABSENT));
}

export function isReserved(value: Buffer): boolean {
  return value[0] === 0 && value.toString("latin1", 0, RESERVED.length) === RESERVED;
}

export function escaped(value: Buffer): Buffer {
  return isReserved(value) ? Buffer.concat([ESCAPED, value]) : value;
}

/**
 * The keys that the client has reported as missing although they held a marker. A conditional write deletes such a
 * marker first, because a loop of get and compare-and-set would otherwise never end.
 */
export class HiddenMarkers {
  private readonly keys = new Set<Binary>();

  /** Returns whether the value is a marker. */
  hide(key: Binary | Buffer, value: Buffer | undefined): boolean {
    if (!isMarker(value)) return false;
    if (this.keys.size >= HIDDEN_MAX) this.keys.clear();
    this.keys.add(key.toString("latin1"));
    return true;
  }

  /** Returns whether a marker of the key was hidden, and forgets that. */
  take(key: Binary): boolean {
    return this.keys.delete(key);
  }
}
