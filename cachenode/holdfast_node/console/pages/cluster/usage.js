// The statistics of a NamespaceStatus. They are null where the user may not see them, or no replica has answered.
import { format, html, Stat, Stats } from "../../kit.js";
import { JOBS_NAMESPACE } from "../fleet/scope.js";
import { atLeast } from "./cells.js";

export const rateOf = ({ rates }, field) => (rates ? (rates[field] ?? 0) : null);

export function sizeOf({ namespace, rates }, field) {
  const isCounted = rates && (namespace.uncountedShards ?? 0) < namespace.shards;
  return isCounted ? format.number(namespace[field]) : null;
}

export const rateText = (row, field) => atLeast(row.rates?.isPartial, format.rate(rateOf(row, field)));
export const sizeText = (row, field, write) => atLeast(row.namespace.uncountedShards, write(sizeOf(row, field)));

/** The sum over several namespaces. It is a lower bound if one of them is not fully counted. */
export function totalText(rows, field, write) {
  const sizes = rows.map((row) => sizeOf(row, field)).filter((size) => size !== null);
  const isPartial = rows.some((row) => !row.rates || row.namespace.uncountedShards);
  return atLeast(isPartial, write(sizes.length > 0 ? format.sum(sizes, (size) => size) : null));
}

/** For a table below the cluster's rates, which are not the sum of its rows. */
export const jobsRemark = (rows) =>
  rows.some((row) => row.namespace.name === JOBS_NAMESPACE && row.rates) &&
  `The cluster's rates leave out ${JOBS_NAMESPACE}, which workers poll. Its keys and shards are counted.`;

/** The bytes that it may hold. A limit on bytes takes the place of the shards' budgets. */
export const capacityOf = ({ namespace }) =>
  format.number(namespace.limits?.bytes) || format.number(namespace.budgetBytes) * namespace.shards;

export const evicts = ({ namespace }) => namespace.eviction !== "EVICTION_NOEVICT";

/** Whether the namespace evicts only the keys that have a TTL. */
export const evictsExpiring = ({ namespace }) => namespace.eviction === "EVICTION_EXPIRING";

/** The share of its capacity that deserves a warning. A cache that evicts is meant to be full. */
export const fullAt = (row) => (evicts(row) ? Infinity : 0.9);

/** Tiles for the rates. The children are further tiles. */
export function RateStats({ row, children }) {
  const { readLatency, writeLatency, hitRatio = null } = row.rates;
  const isIdle = hitRatio === null && !row.rates.isPartial;
  const latency = (of) => of && `99% within ${format.duration(of.p99Ms)}`;
  return html`<${Stats}>
    <${Stat} label="Reads" value=${rateText(row, "readsPerS")} hint=${latency(readLatency)} />
    <${Stat} label="Writes" value=${rateText(row, "writesPerS")} hint=${latency(writeLatency)} />
    <${Stat} label="Hit ratio" value=${format.percent(hitRatio)} hint=${isIdle ? "No gets now" : "Of gets"} />
    ${children}
  <//>`;
}
