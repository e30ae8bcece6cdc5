// Keyv hands its store the text {"value": ..., "expires": ...}. The cluster holds only the value, as the plain JSON that
// other languages read too.
//
// Keyv writes a Buffer as ":base64:..." and a bigint as ":bigint:...", and doubles the first colon of any other string.
// The cluster has the same tags, but a further colon only before a string that could be taken for one.
//
// The key "user:17" without a namespace is stored in the same place as "17" in the namespace "user". So wherever that can
// happen, white space after the JSON names the value's owner, and for all others the value is missing.
import { createHash } from "node:crypto";
import * as check from "../arguments";
import * as exact from "../caching/exact-json";
import type { Codec } from "../types";

const BUFFER_TAG = ":base64:";
const BIGINT_TAG = ":bigint:";
const OWNER_LEAD = "\r\r";
const OWNER_BITS = 32;
const TAGGED = /^:+(base64|bigint):/;

function isTagged(part: unknown): part is string {
  return typeof part === "string" && TAGGED.test(part);
}

function isEscapedOnlyByKeyv(part: unknown): part is string {
  return typeof part === "string" && part.startsWith(":") && !TAGGED.test(part);
}

function tag(part: unknown): unknown {
  if (Buffer.isBuffer(part)) return BUFFER_TAG + part.toString("base64");
  return isTagged(part) ? `:${part}` : part;
}

function untag(part: unknown): unknown {
  if (!isTagged(part)) return part;
  if (part.startsWith(BUFFER_TAG)) return Buffer.from(part.slice(BUFFER_TAG.length), "base64");
  return part.startsWith(BIGINT_TAG) ? BigInt(part.slice(BIGINT_TAG.length)) : part.slice(1);
}

export function ownerMark(owner: string): string {
  const bits = createHash("sha256").update(owner).digest().readUInt32BE().toString(2).padStart(OWNER_BITS, "0");
  return OWNER_LEAD + bits.replaceAll("0", " ").replaceAll("1", "\n");
}

/** A value without a mark belongs to everybody, because earlier releases and other languages write none. */
export function belongsTo(data: Buffer, mark: string): boolean {
  const end = data.toString("latin1", Math.max(0, data.length - OWNER_LEAD.length - OWNER_BITS));
  return !end.startsWith(OWNER_LEAD) || end === mark;
}

function parseOwn(data: Buffer, mark: string, convert?: typeof untag): unknown {
  if (!belongsTo(data, mark)) throw new TypeError("it belongs to another namespace");
  return exact.parse(data.toString(), convert);
}

export function codecOf(mark: string): Codec<unknown> {
  return { encode: (value) => exact.stringify(value, tag) + mark, decode: (data) => parseOwn(data, mark, untag) };
}

/** Returns the JSON of the value, or undefined if the value is undefined. */
export function fromEnvelope(text: string, mark: string): string | undefined {
  const { value } =
    parseEnvelope(text) ??
    check.invalid("value", "is not in Keyv's default format: remove its serializer, compression and encryption");
  if (value === undefined) return undefined;
  return exact.stringify(value, (part) => (isEscapedOnlyByKeyv(part) ? part.slice(1) : part)) + mark;
}

/** Throws if the value has a bigint of `wrap`, because Keyv 5 could not read that. */
export function toEnvelope(data: Buffer, ttlMs: number, mark: string): string | undefined {
  const value = parseOwn(data, mark);
  if (value === undefined) return undefined;
  const envelope = { value, expires: ttlMs ? Date.now() + ttlMs : undefined };
  return JSON.stringify(envelope, function (this: Record<string, unknown>, field, part) {
    if (Buffer.isBuffer(this[field])) return tag(this[field]);
    return isEscapedOnlyByKeyv(part) ? `:${part}` : part;
  });
}

function parseEnvelope(text: string): { value?: unknown } | undefined {
  try {
    const parsed = JSON.parse(text);
    return Object.keys(parsed).every((field) => field === "value" || field === "expires") ? parsed : undefined;
  } catch {
    return undefined;
  }
}
