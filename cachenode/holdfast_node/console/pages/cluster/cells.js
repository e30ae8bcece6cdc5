// What the operator's pages all show of nodes, shards and namespaces.
import { Badge, bytesOf, format, href, html, Progress, Text, textOf } from "../../kit.js";

export const UNKNOWN = "–";
// Values of ShardStatus.lag.
const SILENT = -1;
const STOPPED = -2;

const STATE_TONES = { STATE_HEALTHY: "ok", STATE_DEGRADED: "warn", STATE_UNAVAILABLE: "bad" };
const BOUND_MAX = 48;
// Of a hash in a list. The page of a shard has all.
const HASH_DIGITS = 6;

export const toneOf = (state) => STATE_TONES[state] ?? "neutral";
export const isHealthy = (shard) => shard.state === "STATE_HEALTHY";
export const isUp = (node) => node.state === "STATE_UP";
export const isOn = (shard, node) => shard.replicas.some((replica) => replica.node === node);

/** As `host_of` in holdfast/_shared/hosts.py. */
export const hostOf = ({ address = "" }) => address.replace(/^\[|\.?\]?:\d+$/g, "").toLowerCase();

/** Each host with its nodes, by name. */
export const hostsOf = (nodes) =>
  [...new Set(nodes.map(hostOf))]
    .filter(Boolean)
    .sort((a, b) => a.localeCompare(b, "en", { numeric: true }))
    .map((name) => ({ name, nodes: nodes.filter((node) => hostOf(node) === name) }));

export const stateBadge = (state) =>
  html`<${Badge} tone=${toneOf(state)}>${format.capitalized(format.words(state, "STATE"))}<//>`;
export const nodeLink = (id) => html`<a class="nowrap" href=${href("nodes", { id })}>Node ${id}</a>`;
export const shardLink = (id) => html`<a class="nowrap" href=${href("shards", { id })}>Shard ${id}</a>`;
export const namespaceLink = (name) => html`<a href=${href("namespaces", { name })}><${Text} value=${name} /></a>`;
export const lagText = (lag) => ({ [SILENT]: "No answer", [STOPPED]: "Stopped" })[lag] ?? format.count(lag);

/** The items with commas between them. */
export const listed = (items) => items.flatMap((item, index) => (index ? [", ", item] : [item]));

/** One end of a shard's range: a key as text, a hash in hex, without the zeros at its end. */
export function boundOf({ units }, bound, max = BOUND_MAX) {
  if (!units) return html`<${Text} mono max=${max} value=${textOf(bound)} />`;
  const digits = Array.from(bytesOf(bound), (byte) => byte.toString(16).padStart(2, "0")).join("");
  const hex = digits.replace(/(?<=..)(00)+$/, "");
  const isCut = max !== Infinity && hex.length > HASH_DIGITS;
  return html`<${Text} mono value=${isCut ? `${hex.slice(0, HASH_DIGITS)}…` : hex} />`;
}

/** The range of a shard, such as [a, b). `max`: the characters shown of each end. */
export function rangeOf(shard, max) {
  const { start, end, units } = shard;
  if (!start && !end) return html`<span class="muted">${units ? "all hashes" : "all keys"}</span>`;
  const mark = (text) => html`<span class="muted">${text}</span>`;
  return [
    mark(`${units ? "hash " : ""}${start ? "[" : "(−∞"}`),
    start && boundOf(shard, start, max),
    mark(", "),
    end && boundOf(shard, end, max),
    mark(end ? ")" : "+∞)"),
  ];
}

/** A sum that lacks a node or a shard is only a lower bound. */
export const atLeast = (isPartial, text) => (isPartial && text !== UNKNOWN ? `≥ ${text}` : text);

/** A numeric column that can be sorted. `pick` returns null for what is not known, which sorts below 0. */
export const figure = (title, pick, write = format.count) => ({
  title,
  numeric: true,
  cell: (row) => write(pick(row), row),
  sort: (row) => (pick(row) === null ? -1 : format.number(pick(row))),
});

/** A bar with its figure. It turns amber at `warnAt`, a share of `max`. */
export function Gauge({ label, value, max, warnAt = 0.9, children }) {
  const tone = format.number(value) >= warnAt * format.number(max) ? "warn" : "info";
  return html`<div class="gauge"><${Progress} label=${label} value=${value} max=${max} tone=${tone}>${children}<//></div>`;
}
