// Checks arguments, because protobufjs drops unknown fields and turns any value into some number or bytes.
import { setMaxListeners } from "node:events";
import { isUint8Array } from "node:util/types";
import { HoldfastError } from "./wire";

type Check<T> = (value: unknown, name: string) => T;

export function invalid(field: string, problem: string): never {
  throw Object.assign(new HoldfastError("INVALID", `${field} ${problem}`), { field });
}

function wrong(name: string, expected: string, value: unknown): never {
  const isShown = value == null || typeof value === "number" || typeof value === "bigint"; // text may be a secret
  return invalid(name, `must be ${expected}, not ${isShown ? value : `this ${typeof value}`}`);
}

export const text: Check<string> = (value, name) =>
  typeof value === "string" && value ? value : wrong(name, "a string that is not empty", value);
export const flag: Check<boolean> = (value, name) =>
  typeof value === "boolean" ? value : wrong(name, "true or false", value);
export const list: Check<unknown[]> = (value, name) =>
  Array.isArray(value) ? [...value] : wrong(name, "an array", value);
const signal: Check<AbortSignal> = (value, name) => {
  if (!(value instanceof AbortSignal)) wrong(name, "an AbortSignal", value);
  setMaxListeners(Infinity, value); // any number of calls may share it, and each removes its listener
  return value;
};

/** A copy, so that every attempt sends the same. */
export const bytes: Check<Buffer> = (value, name) => {
  const isBytes = typeof value === "string" ? value.isWellFormed() : isUint8Array(value);
  const copy = isBytes ? Buffer.from(value as string) : wrong(name, "a well-formed string or a Uint8Array", value);
  return copy.length <= 2 ** 20 ? copy : wrong(name, "at most 1 MiB", copy.length);
};

const integer = (least: bigint) => (value: unknown, name: string) => {
  const isExact = typeof value === "bigint" || Number.isSafeInteger(value);
  const fits = isExact && (value as bigint) >= least && (value as bigint) < least + 2n ** 64n;
  return fits ? `${value}` : wrong(name, `a safe integer or a bigint of 64 bits, at least ${least}`, value);
};
const duration = (least: number, most: number) => (value: unknown, name: string) => {
  const fits = typeof value === "number" && value >= least && value <= most;
  return fits ? Math.ceil(value) : wrong(name, `${least} to ${most} milliseconds`, value);
};
const int64 = integer(-(2n ** 63n));
const revision = integer(0n);
export const ttlMs = duration(10, 315_360_000_000);
const LEVELS = ["LINEARIZABLE", "SESSION", "BOUNDED", "ANY"] as const;
const level = (value: unknown, name: string) =>
  `LEVEL_${LEVELS.find((each) => each === value) ?? wrong(name, LEVELS.join(" or "), value)}` as const;

export const TIMEOUT = { timeoutMs: duration(1, 300_000) };
export const CALL = { ...TIMEOUT, signal };
export const READ = { ...CALL, level, boundMs: duration(1, 3_600_000) };
export const DELETE = { ifRevision: revision };
export const PUT = { ...DELETE, ttlMs, ifAbsent: flag, ifPresent: flag };
export const INCREMENT = { ttlMs, by: int64, initial: int64, minimum: int64, maximum: int64 };

/** Returns the options as the protos want them. */
export function options<Known extends Record<string, Check<unknown>>>(given: unknown, known: Known) {
  const checked: Record<string, unknown> = {};
  if (Object.prototype.toString.call(given) !== "[object Object]") {
    wrong("options", `an object { ${Object.keys(known).join(", ")} }`, given);
  }
  for (const name in given as object) {
    const value = (given as typeof checked)[name];
    if (!Object.hasOwn(known, name)) invalid(name, `is not an option here: use ${Object.keys(known).join(", ")}`);
    // `ifRevision: item?.revision` must not become a write without a condition.
    if (value !== undefined || name === "ifRevision") checked[name] = known[name](value, name);
  }
  return checked as { [Name in keyof Known]?: ReturnType<Known[Name]> };
}

/** The same for the rest of a call's arguments. */
export function last<Known extends Record<string, Check<unknown>>>([given = {}, ...more]: unknown[], known: Known) {
  return more.length ? invalid("options", "must be one object, and the last argument") : options(given, known);
}

export function compare(given: unknown) {
  const found = options(given, { key: bytes, exists: flag, revision });
  return "exists" in found !== "revision" in found ? found : invalid("compare", "needs either exists or revision");
}

export function step(given: unknown) {
  const { op, key: name, ...rest } = Object(given);
  const key = bytes(name, "key");
  if (op === "get") return { key, get: options(rest, {}) };
  if (op === "delete") return { key, delete: options(rest, DELETE) };
  if (op === "increment") return { key, increment: { by: 1, ...options(rest, INCREMENT) } };
  if (op !== "put") wrong("op", "get, put, delete or increment", op);
  const { value, ...conditions } = rest;
  return { key, put: { value: bytes(value, "value"), ...options(conditions, PUT) } };
}
