// Numbers, sizes and times for people. All accept numbers and the strings that JSON has for 64-bit numbers.
// An absent field (undefined) is 0, as in protobuf. Null and NaN mean "not known", and are shown as a dash.
import { encode } from "./bytes.js";
import { now as clusterTime } from "./clock.js";

const UNKNOWN = "–";
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const abbreviated = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** A field as a Number, for arithmetic. Above 2^53 it is rounded: keep ids and revisions as strings. */
export const number = (value) => Number(value ?? 0);

/** The sum of `pick(item)`. */
export const sum = (items, pick = (item) => item) =>
  (items ?? []).reduce((total, item) => total + number(pick(item)), 0);

const isUnknown = (value) => value === null || !Number.isFinite(number(value));
const ifKnown = (write) => (value) => (isUnknown(value) ? UNKNOWN : write(number(value)));
const twoDigits = (value) => String(value).padStart(2, "0");

/** 1,234,567: exact, also above 2^53. */
export const count = (value) => (isUnknown(value) ? UNKNOWN : whole.format(value ?? 0));

/** 1 node, 2 nodes */
export const plural = (value, one, many = `${one}s`) => `${count(value)} ${number(value) === 1 ? one : many}`;

/** 0.5, 12.3, 1.23K, 45.6M */
export const compact = ifKnown((value) => abbreviated.format(value));

/** A count for a tile. It is exact while it fits, so that it can be compared with tables. */
export const figure = (value) => (number(value) < 100_000 ? count(value) : compact(value));

/** 1.23K/s */
export const rate = ifKnown((value) => `${compact(value)}/s`);

/** 512 B, 1.5 MiB */
export const bytes = ifKnown((value) => {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(Math.abs(value), 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${(scaled >= 100 ? whole : threeDigits).format(scaled)} ${units[power]}`;
});

/** A ratio, where 1 is 100%. It never rounds to 0% or 100%. */
export const percent = ifKnown((ratio) => {
  if (ratio > 0 && ratio < 0.001) return "<0.1%";
  if (ratio > 0.999 && ratio < 1) return ">99.9%";
  return `${Number((ratio * 100).toFixed(1))}%`;
});

/** Milliseconds as 250 µs, 1.5 ms, 12 s, 3 min 20 s, 2 h 5 min, 4 d 1 h. */
export const duration = ifKnown(function write(ms) {
  if (ms < 0) return `-${write(-ms)}`;
  if (ms > 0 && ms < 0.9995) return `${threeDigits.format(ms * 1000)} µs`;
  if (ms < 999.5) return `${threeDigits.format(ms)} ms`;
  if (ms < 59_950) return `${threeDigits.format(ms / 1000)} s`;
  const seconds = Math.round(ms / 1000);
  const pair = (amount, base, large, small) =>
    `${count(Math.floor(amount / base))} ${large}${amount % base ? ` ${amount % base} ${small}` : ""}`;
  if (seconds < 3600) return pair(seconds, 60, "min", "s");
  if (seconds < 86_400) return pair(Math.floor(seconds / 60), 60, "h", "min");
  return pair(Math.floor(seconds / 3600), 24, "d", "h");
});

/** A time in ms since 1970 as 14:03:59, in the browser's time zone. */
export const clock = ifKnown((ms) => {
  const date = new Date(ms);
  return [date.getHours(), date.getMinutes(), date.getSeconds()].map(twoDigits).join(":");
});

/** A time as 2026-01-31 14:03:59, in the browser's time zone. 0 is not known. */
export const time = ifKnown((ms) => {
  const date = new Date(ms);
  if (!ms || Number.isNaN(date.getTime())) return UNKNOWN;
  return `${date.getFullYear()}-${twoDigits(date.getMonth() + 1)}-${twoDigits(date.getDate())} ${clock(ms)}`;
});

/** A time as "5 min ago" or "in 2 h". 0 is not known. */
export function ago(ms, now = clusterTime()) {
  if (isUnknown(ms) || !number(ms)) return UNKNOWN;
  const seconds = Math.abs(now - number(ms)) / 1000;
  if (seconds < 2) return "just now";
  const units = { d: 86_400, h: 3600, min: 60, s: 1 };
  const unit = Object.keys(units).find((name) => seconds >= units[name]);
  const span = `${count(Math.floor(seconds / units[unit]))} ${unit}`;
  return number(ms) < now ? `${span} ago` : `in ${span}`;
}

/** The value of an enum in words: ("POLICY_SPLIT_BY_SIZE", "POLICY") is "split by size". */
export function words(value, prefix) {
  const name = String(value ?? "").replace(`${prefix}_`, "");
  return name && name !== "UNSPECIFIED" ? name.toLowerCase().replaceAll("_", " ") : "unknown";
}

export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** A word of a command, quoted for bash and zsh if it needs to be. */
export function shellWord(text) {
  if (/^[\w@%+:,./-]+$/.test(text)) return text;
  if (!/[\p{C}\p{Zl}\p{Zp}]/u.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  const hex = (character) =>
    Array.from(encode(character), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${text.replace(/[\p{C}\p{Zl}\p{Zp}'\\!]/gu, hex)}'`;
}
