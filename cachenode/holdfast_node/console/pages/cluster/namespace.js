// One namespace: its statistics over time, hot keys, limits and settings.
import {
  Button,
  Card,
  Chart,
  Commands,
  Empty,
  Facts,
  format,
  href,
  html,
  Loaded,
  Notice,
  Page,
  Stat,
  Table,
  Text,
  textOf,
  useCall,
  useHistory,
  useLastHour,
  useStatus,
} from "../../kit.js";
import { namespaceBadge } from "../overview/findings.js";
import { atLeast, figure, Gauge, shardLink, UNKNOWN } from "./cells.js";
import { Nothing, OwnFindings, PlacementProblem } from "./sections.js";
import { capacityOf, evicts, evictsExpiring, fullAt, RateStats, rateOf, sizeOf, sizeText } from "./usage.js";

const COUNTERS_MS = 5000;
// A key near the threshold of the samples comes and goes with every answer, so keys stay listed for a while.
const HOT_KEY_MS = 30_000;
const HOT_KEYS_MAX = 10;

const lines = (labels) => Object.entries(labels).map(([field, label]) => ({ field, label }));
const percentiles = (kind) => lines({ [`${kind}50`]: "p50", [`${kind}90`]: "p90", [`${kind}99`]: "p99" });
const CHARTS = [
  {
    label: "Operations",
    write: format.rate,
    series: lines({ readsPerS: "Reads", writesPerS: "Writes", refusalsPerS: "Refused" }),
  },
  { label: "Read latency", write: format.duration, series: percentiles("read") },
  { label: "Write latency", write: format.duration, series: percentiles("write") },
  { label: "Hit ratio", write: format.percent, series: lines({ hitRatio: "Gets that found their key" }), max: 1 },
  { label: "Size", write: format.bytes, series: lines({ bytes: "Keys and values" }) },
  { label: "Removed keys", write: format.rate, series: lines({ evictionsPerS: "Evicted", expiriesPerS: "Expired" }) },
];
const RATES = ["readsPerS", "writesPerS", "refusalsPerS", "evictionsPerS", "expiriesPerS"];

// A sum without some shards would look like lost data.
const wholeSizeOf = (row) => (row.namespace.uncountedShards ? null : sizeOf(row, "bytes"));

/** From the status of a namespace, or from a sample. */
function pointOf(row) {
  const { hitRatio, readLatency: read = {}, writeLatency: write = {} } = row.rates;
  return {
    ...Object.fromEntries(RATES.map((field) => [field, rateOf(row, field)])),
    ...{ read50: read.p50Ms, read90: read.p90Ms, read99: read.p99Ms },
    ...{ write50: write.p50Ms, write90: write.p90Ms, write99: write.p99Ms },
    hitRatio,
    hotKeys: row.hotKeys,
    bytes: row.namespace ? wholeSizeOf(row) : Number(row.bytes),
  };
}

/** The keys of a shard that the user may not read come as one entry without a key. */
const idOf = ({ key, group }) => key ?? `shard ${group}`;

/** The last sighting of each key, with its `ageMs`: the latest first, and of those the busiest. */
function recentHotKeys(points) {
  const found = new Map();
  for (const { at, hotKeys = [] } of points.toReversed()) {
    const ageMs = points.at(-1).at - at;
    if (ageMs > HOT_KEY_MS) break;
    for (const hot of hotKeys) if (!found.has(idOf(hot))) found.set(idOf(hot), { ...hot, ageMs });
  }
  return [...found.values()].slice(0, HOT_KEYS_MAX);
}

function HotKeys({ namespace, points }) {
  const link = (key) =>
    html`<a href=${href("keys", { namespace: namespace.name, key })}><${Text} mono max=${80} value=${key} /></a>`;
  const columns = [
    {
      title: "Key",
      wide: true,
      cell: ({ key }) =>
        key ? link(textOf(key)) : html`<span class="absent">Keys that you may not read, together</span>`,
    },
    { title: "Shard", cell: ({ group }) => shardLink(group) },
    figure("Reads", (hot) => hot.readsPerS ?? null, format.rate),
    figure("Writes", (hot) => hot.writesPerS ?? null, format.rate),
    figure(
      "Seen",
      (hot) => hot.ageMs,
      (ms) => (ms ? `${Math.ceil(ms / 1000)} s ago` : "now"),
    ),
  ];
  return html`<${Card} title="Hot keys" flush
    description="At most ${HOT_KEYS_MAX}. Rates are estimated from samples; a dash means too few to tell.">
    <div class="hot-keys"><${Table} label="Hot keys" columns=${columns} rows=${recentHotKeys(points)} rowKey=${idOf}
      empty=${html`<${Empty} icon="keys" title="No key stands out">A key appears here from about 50 operations a second.<//>`} /></div>
  <//>`;
}

const lacksNodes = (counters) => counters?.nodes?.some((node) => node.problem);

/** `counters` is an answer of GetNamespaceFigures, or undefined. */
function limitsOf(row, counters) {
  const { limits = {}, uncountedShards } = row.namespace;
  const { isPartial } = row.rates;
  const both = (reads, writes) => rateOf(row, reads) + rateOf(row, writes);
  const watches = counters ? format.sum(counters.nodes, (node) => node.watches) : null;
  const bandwidth = (value) => `${format.bytes(value)}/s`;
  return [
    {
      label: "Size",
      used: sizeOf(row, "bytes"),
      max: capacityOf(row),
      write: format.bytes,
      isPartial: uncountedShards,
      warnAt: fullAt(row),
    },
    {
      label: "Keys",
      used: sizeOf(row, "keys"),
      max: limits.keys,
      write: format.count,
      isPartial: uncountedShards,
      warnAt: fullAt(row),
    },
    { label: "Rate", used: both("readsPerS", "writesPerS"), max: limits.operationsPerS, write: format.rate, isPartial },
    {
      label: "Bandwidth",
      used: both("readBytesPerS", "writeBytesPerS"),
      max: limits.bytesPerS,
      write: bandwidth,
      isPartial,
    },
    { label: "Watches", used: watches, max: limits.watches, write: format.count, isPartial: lacksNodes(counters) },
  ];
}

function limit({ label, used, max, write, isPartial, warnAt }) {
  const amount = used === null ? UNKNOWN : atLeast(isPartial, write(used));
  return html`<div>
    <div class="row spread"><span>${label}</span><span>${amount} <span class="muted">${max ? `of ${write(max)}` : "· no limit"}</span></span></div>
    ${max > 0 && used !== null && html`<${Gauge} label=${label} value=${used} max=${max} warnAt=${warnAt} />`}
  </div>`;
}

/** `[cause, count]`, summed over the nodes. */
function refusalsOf(counters) {
  const all = (counters?.nodes ?? []).flatMap((node) => node.total?.refusals ?? []);
  const causeOf = ({ reason, limit }) => (limit ? `${reason} (${limit})` : reason);
  return [...Map.groupBy(all, causeOf)].map(([cause, own]) => [
    cause,
    atLeast(lacksNodes(counters), format.count(format.sum(own, (each) => each.count))),
  ]);
}

const FULL = {
  budget: "A shard's budget was full",
  "limits.bytes": "The limit on bytes was reached",
  "limits.keys": "The limit on keys was reached",
  node_memory: "A node's memory was full",
  node_disk: "A node's disk was full",
};

/** `[cause, count]`, summed over the nodes. */
function evictionsOf(counters) {
  const all = (counters?.nodes ?? []).flatMap((node) => Object.entries(node.total?.evictionsByCause ?? {}));
  return [...Map.groupBy(all, ([cause]) => FULL[cause] ?? cause)].map(([cause, own]) => [
    cause,
    atLeast(lacksNodes(counters), format.count(format.sum(own, ([, count]) => Number(count)))),
  ]);
}

/** What the keys take after compression. Limits count their logical size. */
function RealSize({ name }) {
  const { data, isOld } = useCall("Placement/ListNamespaces", {}, { everyMs: COUNTERS_MS });
  const found = isOld ? undefined : data?.namespaces?.find((each) => each.name === name);
  if (!found?.memoryBytes) return null;
  const size = atLeast(found.uncountedShards, format.bytes(Number(found.memoryBytes)));
  return html`<p class="muted">Limits count the logical size. One replica takes about ${size} of memory.</p>`;
}

function whenFull(row) {
  if (evictsExpiring(row)) return "When it is full, it evicts keys that have a TTL, and then refuses writes";
  return evicts(row) ? "When it is full, it evicts keys" : "When it is full, it refuses writes";
}

function evictionText(row) {
  if (evictsExpiring(row)) return "Only keys with a TTL";
  return evicts(row) ? row.namespace.evictionPolicy || "clock" : "Never";
}

function Limits({ row }) {
  const query = useCall("Placement/GetNamespaceFigures", { name: row.namespace.name }, { everyMs: COUNTERS_MS });
  const counters = query.isOld ? undefined : query.data;
  const refusals = refusalsOf(counters);
  const evictions = evictionsOf(counters);
  return html`<${Card} title="Limits" description=${whenFull(row)}>
    <div class="limits">${limitsOf(row, counters).map(limit)}</div>
    <${RealSize} name=${row.namespace.name} />
    ${evictions.length > 0 && html`<h3>Evicted since the nodes started</h3><${Facts} items=${evictions} />`}
    ${refusals.length > 0 && html`<h3>Refused since the nodes started</h3><${Facts} items=${refusals} />`}
  <//>`;
}

function settingsOf(row) {
  const {
    name,
    shards,
    replicas,
    budgetBytes,
    strictTtl,
    leases,
    uncompressed,
    indexedPaths,
    hashed,
    unitParts,
    unitSeparator,
    mirror,
    consumers,
  } = row.namespace;
  const separator = html`<${Text} mono value=${textOf(unitSeparator) || "/"} />`;
  return [
    ["Shards", html`<a href=${href("shards", { namespace: name })}>${format.plural(shards, "shard")}</a>`],
    ["Replicas", format.count(replicas ?? null)],
    !row.namespace.limits?.bytes && ["Budget of a shard", format.bytes(budgetBytes)],
    ["Eviction", evictionText(row)],
    ["Strict TTL", strictTtl ? "Yes" : "No"],
    ["Leases", leases ? "Yes" : "No"],
    ["Compression", uncompressed ? "Off" : "Where it pays"],
    indexedPaths && ["Indexed paths", html`<${Text} mono value=${indexedPaths.join(", ")} />`],
    ["Keys are placed", hashed ? "By hash" : "In order"],
    unitParts && ["Unit", html`${format.plural(unitParts, "part")}, split at ${separator}`],
    mirror?.role && [
      "Mirror",
      html`${format.capitalized(format.words(mirror.role, "ROLE"))}: <${Text} value=${mirror.peer} />`,
    ],
    consumers && ["Consumers", html`<a href=${href("jobs")}>${format.plural(consumers.length, "consumer")}</a>`],
  ];
}

const isCopy = ({ namespace }) => ["ROLE_FOLLOWING", "ROLE_PROMOTING"].includes(namespace.mirror?.role);
const ageMsOf = ({ mirrorAgeS }) => (mirrorAgeS === undefined ? null : 1000 * mirrorAgeS);

function Figures({ row, points }) {
  if (!row.rates) {
    return html`<${Nothing} icon="lock" title="You do not have permission to see its statistics">
      They need the role <code>monitor</code>, or permission to read all keys of the namespace.
    <//>`;
  }
  const chart = (each) =>
    html`<${Card} title=${each.label} description=${points.isPartial && "Earlier statistics are not from all nodes"}><${Chart} ...${each} points=${points} height=${150} /><//>`;
  return html`
    ${row.rates.isPartial && html`<${Notice} tone="warn">Rates, hit ratio and latency cover only the nodes that have reported statistics.<//>`}
    <${RateStats} row=${row}>
      <${Stat} label="Size" value=${sizeText(row, "bytes", format.bytes)} hint="Keys: ${sizeText(row, "keys", format.count)}" />
      ${isCopy(row) && html`<${Stat} label="Mirror's age" value=${format.duration(ageMsOf(row))} hint="Behind its source" />`}
    <//>
    <div class="columns three">${CHARTS.map(chart)}</div>
    <div class="columns"><${HotKeys} namespace=${row.namespace} points=${points} /><${Limits} row=${row} /></div>
  `;
}

function Details({ status, row, points }) {
  if (!row)
    return html`<${Nothing} icon="search" title="No such namespace">It does not exist, or you have no permission on it.<//>`;
  const { name } = row.namespace;
  const commands = [
    ["Show it with its counters", `namespace show ${format.shellWord(name)}`],
    isCopy(row) && ["Show how far it is behind, and why", `mirror status ${format.shellWord(name)}`],
    evicts(row) && ["Predict the hit ratio with more or less memory", `namespace advise ${format.shellWord(name)}`],
  ];
  return html`
    <${OwnFindings} status=${status} concerns=${(finding) => finding.namespace === name}
      isAlike=${(finding) => finding.namespace} />
    <${Figures} row=${row} points=${points} />
    <${PlacementProblem} status=${status} what="These settings" isLocalCopy />
    <${Card} title="Settings"><${Facts} items=${settingsOf(row)} /><//>
    <${Commands} items=${commands} />
  `;
}

export function OneNamespace({ name }) {
  const query = useStatus();
  const row = query.data?.namespaces?.find((each) => each.namespace.name === name);
  const live = useHistory(query, () => row?.rates && pointOf(row), [name]);
  const points = useLastHour(live, pointOf, { namespaces: [name], enabled: Boolean(row?.rates) });
  const links = html`
    <${Button} icon="keys" href=${href("keys", { namespace: name })}>Keys<//>
    ${row?.rates && html`<${Button} icon="slow" href=${href("slow", { namespace: name })}>Slow operations<//>`}
  `;
  return html`<${Page} title=${html`<${Text} value=${name} />`} badge=${row && !query.isOld && namespaceBadge(row)}
    actions=${row && links} parent=${{ label: "Namespaces", href: href("namespaces") }}>
    <${Loaded} query=${query}>${(status) => html`<${Details} status=${status} row=${row} points=${points} />`}<//>
  <//>`;
}
