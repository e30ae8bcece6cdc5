// Keyv hands its store the text {"value": ..., "expires": ...}. The cluster holds only the value, as the JSON that
// `client.cache` and other languages read too. What another serializer has written is kept as it is.
//
// The key "user:17" without a namespace is stored in the same place as "17" in the namespace "user". So wherever that can
// happen, white space after the value names its owner, and for all others the value is missing.
import { createHash } from "node:crypto";
import { TTL_MS_MAX } from "../arguments";
import * as exact from "../exact-json";
import type { Codec } from "../types";

const BIGINT_TAG = ":bigint:";
/** It is no JSON, so only Keyv reads what follows. */
const VERBATIM = "\0keyv:";
const OWNER_LEAD = "\r\r";
const OWNER_BITS = 32;
/** A value without an expiry is stored with the longest TTL, which has run down a little since. */
const FOR_EVER_MS_MIN = 0.9 * TTL_MS_MAX;

/** The marks of the values that a key may read. It writes the first, which is empty if no other key can meet it. */
export type Owners = readonly string[];

export function ownerMark(owner: string): string {
  const bits = createHash("sha256").update(owner).digest().readUInt32BE().toString(2).padStart(OWNER_BITS, "0");
  return OWNER_LEAD + bits.replaceAll("0", " ").replaceAll("1", "\n");
}

function markOf(data: Buffer): string {
  const end = data.toString("latin1", Math.max(0, data.length - OWNER_LEAD.length - OWNER_BITS));
  return /^\r\r[ \n]{32}$/.test(end) ? end : "";
}

/** A value without a mark belongs to everybody, because earlier releases and other languages write none. */
export function belongsTo(data: Buffer, owners: Owners): boolean {
  return ["", ...owners].includes(markOf(data));
}

function ownText(data: Buffer, owners: Owners): string {
  if (!belongsTo(data, owners)) throw new exact.InexactError("another namespace or key is stored in the same place");
  return data.toString("utf8", 0, data.length - markOf(data).length);
}

export function codecOf(owners: Owners): Codec<unknown> {
  return {
    encode: (value) => exact.stringify(value) + owners[0],
    decode: (data) => exact.parse(ownText(data, owners)),
  };
}

/** Keyv writes a Buffer as ":base64:...", from version 6 a bigint as ":bigint:...", and doubles any other first colon. */
function untag(part: unknown): unknown {
  if (typeof part !== "string" || !part.startsWith(":")) return part;
  if (part.startsWith(exact.BUFFER_TAG)) return Buffer.from(part.slice(exact.BUFFER_TAG.length), "base64");
  return part.startsWith(BIGINT_TAG) ? BigInt(part.slice(BIGINT_TAG.length)) : part.slice(1);
}

/** Throws for a bigint that Keyv could not read. */
function envelopeOf(value: unknown, expires: unknown, hasBigints: boolean): string {
  return JSON.stringify({ value, expires }, function (this: Record<string, unknown>, field, part) {
    const original = this[field];
    if (Buffer.isBuffer(original)) return exact.BUFFER_TAG + original.toString("base64");
    if (typeof part === "bigint" && hasBigints) return BIGINT_TAG + part;
    return typeof part === "string" && part.startsWith(":") ? `:${part}` : part;
  });
}

/** Returns what to store, or undefined if the value is undefined. */
export function fromEnvelope(text: string, owners: Owners, hasBigints: boolean): string | undefined {
  try {
    const { value, expires } = JSON.parse(text);
    const json = exact.stringify(value, untag);
    const isRestored = envelopeOf(exact.parse(json), expires, hasBigints) === text;
    if (isRestored) return value === undefined ? undefined : json + owners[0];
  } catch {
    // It is not Keyv's default format either.
  }
  return VERBATIM + text + owners[0];
}

/** Throws if the value counts as missing. */
export function toEnvelope(data: Buffer, ttlMs: number, owners: Owners, hasBigints: boolean): string | undefined {
  const text = ownText(data, owners);
  if (text.startsWith(VERBATIM)) return text.slice(VERBATIM.length);
  const value = exact.parse(text);
  const expires = ttlMs && ttlMs < FOR_EVER_MS_MIN ? Date.now() + ttlMs : undefined;
  return value === undefined ? undefined : envelopeOf(value, expires, hasBigints);
}
