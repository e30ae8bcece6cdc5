// JSON from which a value comes back equal and of the same type. What JSON lacks is written as other languages expect
// it, after a mark of white space that they ignore. See docs/internals/formats.md#cached-values.
import { randomUUID } from "node:crypto";
import { isDate } from "node:util/types";

const MARK = "\n\r\r";
/** The number of spaces after MARK. A newline follows them. */
const KINDS = { date: 0, bigint: 1, buffer: 2, undefined: 3, bareObject: 4, text: 5 };
/** Keyv writes a Buffer like this, and release 0.6.0 has stored it without a mark. */
export const BUFFER_TAG = ":base64:";
const ANY_MARK = /\n\r\r *\n/g;
const TAGGED = /^:+(base64|bigint):/;
const TOKEN = /(?:\n\r\r( *)\n)?("[^"\\]*(?:\\.[^"\\]*)*"?|-?\d[\d.eE+-]*|null|\{\}?)/g;
/** A shorter number is always exact. */
const LONG_NUMBER = /[\d.]{16}/;
const NEEDS_CARE = /\n\r\r|[\d.]{16}|":+(base64|bigint):/;
/** Stands for a marked part during `JSON.parse`. No stored text can know it. */
const STAND_IN = randomUUID();

type Convert = (part: unknown) => unknown;
const asItIs: Convert = (part) => part;

/** A part of a value that would come back changed. The message has no contents, which may be secret. */
export class InexactError extends TypeError {}

/** Throws InexactError, or RangeError if the value contains itself. `convert` may replace each part. */
export function stringify(value: unknown, convert = asItIs): string {
  const part = convert(value);
  if (typeof part === "string" && TAGGED.test(part)) return marked("text", JSON.stringify(part));
  if (typeof part === "string" || typeof part === "boolean" || part === null) return JSON.stringify(part);
  if (typeof part === "number" && Number.isFinite(part)) return numberText(part);
  if (typeof part === "bigint") return marked("bigint", `${part}`);
  if (part === undefined) return marked("undefined", "null");
  if (Buffer.isBuffer(part)) return marked("buffer", `"${BUFFER_TAG}${part.toString("base64")}"`);

  // Classes are known by name, because test runners load a program in a realm of its own.
  const prototype = typeof part === "object" ? Object.getPrototypeOf(part) : undefined;
  const className = prototype && Object.hasOwn(prototype, "constructor") ? prototype.constructor.name : undefined;
  const names = typeof part === "object" ? Object.keys(part) : [];
  const hiddenCount = typeof part === "object" ? Reflect.ownKeys(part).length - names.length : 0;
  if (className === "Date" && isDate(part) && !Number.isNaN(part.getTime()) && !names.length && !hiddenCount) {
    return marked("date", `"${part.toISOString()}"`); // Programs replace the `toJSON` of dates.
  }
  if (className === "Array" && Array.isArray(part) && isDense(part, names) && hiddenCount === 1) {
    return `[${names.map((name) => stringify(fieldOf(part, name), convert)).join()}]`;
  }
  if ((className === "Object" || prototype === null) && !hiddenCount) {
    const fields = names.map((name) => `${stringify(name)}:${stringify(fieldOf(part as object, name), convert)}`);
    return prototype ? `{${fields.join()}}` : marked("bareObject", `{${fields.join()}}`);
  }
  // It does not say where the part is, because the names of fields may be data too.
  throw new InexactError(`a part of type ${className ?? typeof part} would not survive JSON`);
}

/** Returns the plain JSON of a value with its marks, unless they would change what others read. */
export function withMarks(plain: string, value: unknown): string {
  try {
    const text = stringify(value);
    return text.replace(ANY_MARK, "") === plain ? text : plain;
  } catch {
    return plain;
  }
}

/** Throws if the text is not JSON, or has a number that JavaScript would round. */
export function parse(text: string): unknown {
  if (!NEEDS_CARE.test(text)) return JSON.parse(text);
  const parts: unknown[] = [];
  const plain = text.replace(TOKEN, (_, spaces: string | undefined, token: string) => {
    if (spaces === undefined) return checked(token);
    if (spaces.length === KINDS.text) return token; // It may be the name of a field.
    if (spaces.length === KINDS.bareObject) return `{"${STAND_IN}":0${token === "{}" ? "}" : ","}`;
    return `"${STAND_IN}${parts.push(unmarked(spaces.length, token)) - 1}"`;
  });
  const restore = (part: unknown): unknown => {
    if (typeof part === "string" && part.startsWith(STAND_IN)) return parts[Number(part.slice(STAND_IN.length))];
    if (typeof part !== "object" || part === null) return part;
    const fields = part as Record<string, unknown>;
    if (STAND_IN in fields) delete Object.setPrototypeOf(fields, null)[STAND_IN];
    for (const name of Object.keys(fields)) fields[name] = restore(fields[name]);
    return fields;
  };
  return restore(JSON.parse(plain));
}

/** Parses plain JSON. An integer that a number cannot hold safely becomes whatever `convert` makes of its digits. */
export function parseLarge(text: string, convert: (digits: string) => unknown): unknown {
  if (!LONG_NUMBER.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, part, { source = "" }) =>
    /^-?\d+$/.test(source) && !Number.isSafeInteger(part) ? convert(source) : part,
  );
}

/**
 * Has `JSON.stringify` write a bigint as an integer. It looks at the part after and before its `toJSON`, because many
 * programs give bigints a `toJSON` that returns a string.
 */
export function bigintAsInteger(part: unknown, original: unknown): unknown {
  const exact = typeof original === "bigint" ? original : part;
  return typeof exact === "bigint" ? JSON.rawJSON(`${exact}`) : part;
}

/** Whether the array has no holes, and no fields besides its items. */
function isDense(array: unknown[], names: string[]): boolean {
  return names.length === array.length && (!array.length || names.at(-1) === `${array.length - 1}`);
}

function fieldOf(part: object, name: string): unknown {
  const field = Object.getOwnPropertyDescriptor(part, name) as PropertyDescriptor;
  if (!("value" in field)) throw new InexactError("a getter or setter would not survive JSON");
  return field.value;
}

function marked(kind: keyof typeof KINDS, json: string): string {
  return `${MARK}${" ".repeat(KINDS[kind])}\n${json}`;
}

function unmarked(kind: number, token: string): unknown {
  if (kind === KINDS.date) return new Date(JSON.parse(token));
  if (kind === KINDS.bigint) return BigInt(token);
  if (kind === KINDS.buffer) return Buffer.from(JSON.parse(token).slice(BUFFER_TAG.length), "base64");
  if (kind === KINDS.undefined) return undefined;
  throw new InexactError("it has the mark of a later release");
}

/** Only a number that is exact looks like an integer. */
function numberText(number: number): string {
  if (Object.is(number, -0)) return "-0";
  return Number.isInteger(number) && !Number.isSafeInteger(number) ? number.toExponential() : `${number}`;
}

/** Checks a token that has no mark. */
function checked(token: string): string {
  if (TAGGED.test(token.slice(1))) throw new InexactError("it has a string that may stand for a Buffer or a bigint");
  if (token.startsWith('"') || !LONG_NUMBER.test(token)) return token;
  const number = Number(token);
  const isExact = /[.eE]/.test(token) ? digitsOf(token) === digitsOf(`${number}`) : Number.isSafeInteger(number);
  if (!isExact) throw new InexactError("it has a number that JavaScript would round");
  return token;
}

function digitsOf(number: string): string {
  const digits = number.replace(/[eE].*|[-.]/g, "");
  return /[1-9](\d*[1-9])?/.exec(digits)?.[0] ?? "0";
}
