// Checks arguments. Plain JavaScript can pass anything, and a misspelt condition must not become a plain write.
import { setMaxListeners } from "node:events";
import { isUint8Array } from "node:util/types";
import { toError } from "./errors";
import { bigintAsInteger, InexactError } from "./exact-json";
import type { Bytes } from "./types";
import type { Binary } from "./wire/protobuf";

/** Returns the value as the package uses it, or throws INVALID. */
type Check<Value> = (value: unknown, name: string) => Value;
type Checks = Record<string, Check<unknown>>;
export type Checked<Known extends Checks> = { [Name in keyof Known]?: ReturnType<Known[Name]> };

export const KEY_BYTES_MAX = 1024;
export const VALUE_BYTES_MAX = 2 ** 20;
export const TTL_MS_MIN = 10;
export const TTL_MS_MAX = 315_360_000_000;
/** `ifRevision: item?.revision` must not become a write without a condition. */
const NEVER_UNDEFINED = new Set(["ifRevision", "ifVersion", "rowVersion"]);
const SECRET_ARGUMENTS = new Set(["key", "keys", "value", "device"]);

export function invalid(field: string, problem: string): never {
  throw toError({ reason: "INVALID", outcome: "REFUSED", message: `${field} ${problem}`, field });
}

function wrong(name: string, expected: string, value: unknown): never {
  const isNumber = typeof value === "number" || typeof value === "bigint";
  const isShown = value == null || (isNumber && !SECRET_ARGUMENTS.has(name)); // Any text may be a secret.
  const kind = Array.isArray(value) ? "array" : typeof value;
  return invalid(name, `must be ${expected}, not ${isShown ? value : `this ${kind}`}`);
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]";
}

export function anyText(value: unknown, name: string): string {
  return typeof value === "string" && value.isWellFormed() ? value : wrong(name, "a well-formed string", value);
}

export function text(value: unknown, name: string): string {
  return typeof value === "string" && value ? anyText(value, name) : wrong(name, "a string that is not empty", value);
}

export function flag(value: unknown, name: string): boolean {
  return typeof value === "boolean" ? value : wrong(name, "true or false", value);
}

export function list(value: unknown, name: string): unknown[] {
  return Array.isArray(value) ? [...value] : wrong(name, "an array", value);
}

function signal(value: unknown, name: string): AbortSignal {
  if (!(value instanceof AbortSignal)) wrong(name, "an AbortSignal", value);
  setMaxListeners(Infinity, value); // any number of watches may share it, and each removes its listener
  return value;
}

/** No copy: encode it before the caller can change it. */
export function bytes(value: unknown, name: string): Bytes {
  const isBytes = typeof value === "string" ? value.isWellFormed() : isUint8Array(value);
  if (!isBytes) wrong(name, "a well-formed string or a Uint8Array", value);
  const length = Buffer.byteLength(value as Bytes);
  return length <= VALUE_BYTES_MAX ? (value as Bytes) : invalid(name, `must be at most 1 MiB, not ${length}`);
}

export function binary(value: unknown, name: string): Binary {
  const checked = bytes(value, name);
  const isAscii = typeof checked === "string" && Buffer.byteLength(checked) === checked.length;
  return isAscii ? checked : Buffer.from(checked).toString("latin1");
}

export function key(value: unknown, name = "key"): Binary {
  const checked = binary(value, name);
  const fits = checked.length >= 1 && checked.length <= KEY_BYTES_MAX;
  return fits ? checked : invalid(name, `must have 1 to ${KEY_BYTES_MAX} bytes, but has ${checked.length}`);
}

export function cacheKey(value: unknown): string {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return `${value}`;
  return typeof value === "string" ? value : wrong("key", "a string or an integer", value);
}

export function prefix(value: unknown, name: string): Binary {
  return binary(value, name) && key(value, name);
}

/** original: the part before its `toJSON`. */
function checkJsonPart(part: unknown, original: unknown): void {
  if (part === null && original !== null) {
    throw new InexactError(`it contains ${kindOf(original)}, which would become null`);
  }
  const isScalar = part == null || typeof part === "string" || typeof part === "boolean" || Number.isFinite(part);
  if (isScalar || Array.isArray(part) || isRecord(part)) return;
  throw new InexactError(`it contains ${kindOf(part)}`);
}

function kindOf(part: unknown): string {
  return typeof part === "number" && !Number.isFinite(part) ? `${part}` : Object.prototype.toString.call(part);
}

/**
 * Returns JSON text. `JSON.stringify` alone would turn a Map into {}, and NaN or an invalid Date into null, which in a
 * patch deletes a field. `replace` gets each part after and before its `toJSON`.
 */
export function json(value: unknown, name: string, replace = (part: unknown, _original: unknown) => part): string {
  function visit(this: Record<string, unknown>, field: string, given: unknown) {
    const part = replace(given, this[field]);
    checkJsonPart(part, this[field]);
    return part;
  }
  let encoded: string | undefined;
  try {
    encoded = JSON.stringify(value, visit);
  } catch (error) {
    // The message of another error could quote the value, or the names of its fields.
    const why = error instanceof InexactError ? error.message : "it contains itself, or a getter or toJSON throws";
    invalid(name, `must have only the values of JSON: ${why}`);
  }
  return encoded ?? wrong(name, "a value of JSON", undefined);
}

export function jsonObject(value: unknown, name: string): string {
  if (!isRecord(value)) wrong(name, "an object", value);
  const encoded = json(value, name, bigintAsInteger);
  return encoded.startsWith("{") ? encoded : invalid(name, "must be an object, but its toJSON returns something else");
}

export function callable(value: unknown, name: string): void {
  if (typeof value !== "function") wrong(name, "a function", value);
}

export function withMethods<Value>(...methods: (keyof Value & string)[]): Check<Value> {
  return (value, name) => {
    for (const method of methods) callable(Object(value)[method], `${name}.${method}`);
    return value as Value;
  };
}

export function atLeast(least: number): Check<number> {
  return (value, name) => {
    const fits = typeof value === "number" && Number.isSafeInteger(value) && value >= least;
    return fits ? value : wrong(name, `an integer of at least ${least}`, value);
  };
}

export function share(value: unknown, name: string): number {
  return typeof value === "number" && value >= 0 && value < 1 ? value : wrong(name, "from 0 to below 1", value);
}

export function oneOf<const Name extends string>(...names: Name[]): Check<Name> {
  return (value, name) => names.find((each) => each === value) ?? wrong(name, names.join(" or "), value);
}

function integer(least: bigint, bits: bigint): Check<bigint> {
  const limit = least + 2n ** bits;
  return (value, name) => {
    const exact = typeof value === "bigint" || Number.isSafeInteger(value) ? BigInt(value as number) : undefined;
    const fits = exact !== undefined && exact >= least && exact < limit;
    return fits ? exact : wrong(name, `a safe integer or a bigint of ${bits} bits, at least ${least}`, value);
  };
}

export function duration(least: number, most: number): Check<number> {
  return (value, name) => {
    const fits = typeof value === "number" && value >= least && value <= most;
    return fits ? Math.ceil(value) : wrong(name, `${least} to ${most} milliseconds`, value);
  };
}

const int64 = integer(-(2n ** 63n), 64n);
export const revision = integer(0n, 64n);
/** Drivers return a BIGINT column as a string. */
export const rowVersion: Check<bigint> = (value, name) =>
  revision(typeof value === "string" && /^\d{1,20}$/.test(value) ? BigInt(value) : value, name);
export const version = integer(0n, 32n);
export const ttlMs = duration(TTL_MS_MIN, TTL_MS_MAX);
const level = oneOf("LINEARIZABLE", "SESSION", "BOUNDED", "ANY");

export const TIMEOUT = { timeoutMs: duration(1, 300_000) };
export const CALL = { ...TIMEOUT, signal };
export const READ = { ...CALL, level, boundMs: duration(1, 3_600_000) };
export const DELETE = { ifRevision: revision };
export const PUT = { ...DELETE, ttlMs, ifAbsent: flag, ifPresent: flag, cached: flag };
export const INCREMENT = { ttlMs, by: int64, initial: int64, minimum: int64, maximum: int64 };

/** Checks an object of options. An unknown one is INVALID. */
export function options<Known extends Checks>(given: unknown, known: Known): Checked<Known> {
  if (!isRecord(given)) wrong("options", `an object { ${Object.keys(known).join(", ")} }`, given);
  const checked: Record<string, unknown> = {};
  for (const name in given) {
    if (!Object.hasOwn(known, name)) invalid(name, `is not an option here: use ${Object.keys(known).join(", ")}`);
    const value = given[name];
    if (value !== undefined || NEVER_UNDEFINED.has(name)) checked[name] = known[name](value, name);
  }
  return checked as Checked<Known>;
}

/** The same for the rest of a call's arguments. */
export function last<Known extends Checks>(rest: unknown[], known: Known): Checked<Known> {
  if (rest.length > 1) invalid("options", "must be one object, and the last argument");
  return rest[0] === undefined ? {} : options(rest[0], known);
}
