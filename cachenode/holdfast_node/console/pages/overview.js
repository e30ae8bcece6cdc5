// The first page: whether all is well, what to do if not, and what the cluster is doing.
import {
  Card,
  Chart,
  Command,
  Empty,
  format,
  href,
  html,
  Loaded,
  Page,
  Progress,
  ratesOf,
  Stat,
  Stats,
  Table,
  useLastHour,
  useStatus,
} from "../kit.js";
import { isUp, namespaceLink } from "./cluster/cells.js";
import { badgesOf, hasBadDisk, loadOf, membersOf, troubleOf, uptimeOf } from "./cluster/node-state.js";
import { scopeRemark } from "./cluster/sections.js";
import { jobsRemark, rateText, sizeText, totalText } from "./cluster/usage.js";
import { RecentEvents } from "./events.js";
import { Findings, Health, namespaceBadge } from "./overview/findings.js";
import { Fleets } from "./overview/fleet.js";

const NODES_MAX = 5;
const NAMESPACES_MAX = 5;
const CHART_HEIGHT = 130;
const OPERATIONS = [
  { label: "Reads", field: "reads" },
  { label: "Writes", field: "writes" },
  { label: "Refused", field: "refusals" },
];
const LATENCIES = [
  { label: "Reads", field: "readP99" },
  { label: "Writes", field: "writeP99" },
];

const total = (namespaces, field) => format.sum(namespaces, (each) => each.namespace[field]);

function NodesStat({ nodes }) {
  const trouble = troubleOf(nodes);
  const versions = new Set(nodes.map((node) => node.version).filter(Boolean));
  const version = versions.size === 1 ? `Version ${[...versions][0]}` : format.plural(versions.size, "version");
  return html`<${Stat} label="Nodes up" value="${nodes.filter(isUp).length} of ${nodes.length}" tone=${trouble && "bad"}
    hint=${trouble || version} />`;
}

function ShardsStat({ namespaces }) {
  const shards = format.count(total(namespaces, "shards"));
  const unavailable = format.sum(namespaces, (each) => each.unavailableShards);
  const degraded = format.sum(namespaces, (each) => each.degradedShards);
  let [tone, hint] = [undefined, "All healthy"];
  if (degraded) [tone, hint] = ["warn", `${format.count(degraded)} of ${shards} degraded`];
  if (unavailable) [tone, hint] = ["bad", `${format.count(unavailable)} of ${shards} unavailable`];
  return html`<${Stat} label="Shards" value=${shards} tone=${tone} hint=${hint} />`;
}

function Traffic({ rates, namespaces }) {
  const size = (field, write) => totalText(namespaces, field, write);
  const partial = rates.isPartial && "Not from all nodes";
  const latency = (of) => partial || (of ? `Median ${format.duration(of.p50Ms)}` : "None just now");
  const evictions = rates.evictionsPerS ? `${format.rate(rates.evictionsPerS)} evicted` : "No evictions";
  return html`
    <${Stat} label="Keys" value=${size("keys", format.figure)} hint=${size("bytes", format.bytes)} />
    <${Stat} label="Reads" value=${rateText({ rates }, "readsPerS")} hint=${latency(rates.readLatency)} />
    <${Stat} label="Writes" value=${rateText({ rates }, "writesPerS")} hint=${latency(rates.writeLatency)} />
    <${Stat} label="Hit ratio" value=${format.percent(rates.hitRatio ?? null)} hint=${partial || evictions} />
  `;
}

function Node({ node, status }) {
  const load = loadOf(node, status);
  return html`<li class="node-line">
    <div>
      <p class="one-line">
        <a href=${href("nodes", { id: node.id })}>Node ${node.id}</a>
        ${node.runs && html`<span class="muted small"> up ${uptimeOf(node).split(" ", 2).join(" ")}</span>`}
      </p>
      <p class="muted small one-line">${isUp(node) ? `Leads ${format.plural(node.leaders, "shard")}` : node.address}</p>
    </div>
    ${badgesOf(node, status)[0]}
    ${load !== null && html`<${Progress} label="Load" value=${load}>${format.percent(load)}<//>`}
  </li>`;
}

/** Those that are down or have a bad disk come first, so that a large cluster does not hide them. */
function Nodes({ status }) {
  const { nodes } = status;
  const works = (node) => isUp(node) && !hasBadDisk(node);
  const shown = nodes.length > NODES_MAX ? nodes.toSorted((a, b) => works(a) - works(b)).slice(0, NODES_MAX) : nodes;
  const cut = shown.length < nodes.length && `${shown.length} of ${format.count(nodes.length)}`;
  return html`<${Card} title="Nodes and their load" description=${cut} flush actions=${html`<a href=${href("nodes")}>All nodes</a>`}>
    <ul class="items node-lines">
      ${shown.map((node) => html`<${Node} key=${node.id} node=${node} status=${status} />`)}
    </ul>
  <//>`;
}

const figure = (title, cell) => ({ title, numeric: true, cell });
const NAMESPACE_COLUMNS = [
  { title: "Namespace", cell: (row) => namespaceLink(row.namespace.name) },
  { title: "State", cell: namespaceBadge },
  figure("Keys", (row) => sizeText(row, "keys", format.count)),
  figure("Size", (row) => sizeText(row, "bytes", format.bytes)),
  figure("Reads", (row) => rateText(row, "readsPerS")),
  figure("Writes", (row) => rateText(row, "writesPerS")),
  figure("Hit ratio", (row) => format.percent(row.rates?.hitRatio ?? null)),
];

/** The largest, in an order that does not change with each answer. */
function Namespaces({ namespaces }) {
  const size = (each) => format.number(each.namespace.bytes);
  const largest = namespaces.toSorted((a, b) => size(b) - size(a)).slice(0, NAMESPACES_MAX);
  const cut =
    largest.length < namespaces.length && `The ${largest.length} largest of ${format.count(namespaces.length)}.`;
  const description = [cut, jobsRemark(largest)].filter(Boolean).join(" ");
  return html`<${Card} title="Namespaces" description=${description} flush
    actions=${html`<a href=${href("namespaces")}>All namespaces</a>`}>
    <${Table} label="The largest namespaces" columns=${NAMESPACE_COLUMNS} rowKey=${(row) => row.namespace.name}
      rows=${namespaces.filter((each) => largest.includes(each))} />
  <//>`;
}

function FirstSteps() {
  return html`<${Card} title="The cluster is empty" description="Store a key, or start a thousand simulated devices.">
    <div class="columns">
      <${Command} words="put greeting hello -n default" />
      <${Command} words="simulate-devices" />
    </div>
  <//>`;
}

function Overview({ data, history }) {
  const { findings, nodes, rates, namespaces = [] } = data;
  if (!nodes && namespaces.length === 0) {
    return html`<${Card}><${Empty} icon="lock" title="You have no permissions in this cluster">
      <p>An administrator can give you some with <code>holdfast role grant</code>.</p>
    <//><//>`;
  }
  const hasRates = Boolean(rates); // they need permission to monitor, or to read a whole namespace
  const isEmpty = nodes && !findings && total(namespaces, "keys") + total(namespaces, "uncountedShards") === 0;
  const chart = (title, series, write) =>
    html`<${Card} title=${title} description=${(rates?.isPartial || history.isPartial) && "Not from all nodes"}>
      <${Chart} label=${title} points=${history} series=${series} write=${write} height=${CHART_HEIGHT} />
    <//>`;
  return html`
    ${findings && html`<${Findings} findings=${findings} />`}
    <${Stats}>
      ${nodes && html`<${NodesStat} nodes=${membersOf(data)} />`}
      <${ShardsStat} namespaces=${namespaces} />
      ${hasRates && html`<${Traffic} rates=${rates} namespaces=${namespaces} />`}
    <//>
    ${isEmpty && html`<${FirstSteps} />`}
    <${Fleets} namespaces=${namespaces} />
    <div class="columns three">
      ${hasRates && chart("Operations", OPERATIONS, format.rate)}
      ${hasRates && chart("Latency, 99th percentile", LATENCIES, format.duration)}
      ${nodes && html`<${Nodes} status=${data} />`}
    </div>
    <${RecentEvents} />
    ${namespaces.length > 0 && html`<${Namespaces} namespaces=${namespaces} />`}
  `;
}

export function OverviewPage() {
  const status = useStatus();
  const history = useLastHour(status.history, ratesOf, { enabled: Boolean(status.data?.rates) });
  return html`<${Page} title="Overview" badge=${html`<${Health} status=${status} />`}
    description=${scopeRemark(status.data)}>
    <${Loaded} query=${status}>${(data) => html`<${Overview} data=${data} history=${history} />`}<//>
  <//>`;
}
