// The page "Nodes": all nodes, and one with its shards.
import {
  Badge,
  Card,
  Chart,
  Commands,
  Facts,
  format,
  href,
  html,
  Loaded,
  Page,
  plain,
  Stat,
  Stats,
  Table,
  Text,
  useHistory,
  useLastHour,
  useStatus,
} from "../kit.js";
import { atLeast, figure, Gauge, hostOf, hostsOf, isOn, isUp, listed, nodeLink, UNKNOWN } from "./cluster/cells.js";
import {
  hasBadDisk,
  isCordoned,
  isDrained,
  isHeard,
  loadOf,
  membersOf,
  memoryOf,
  stateOf,
  troubleOf,
  uptimeOf,
} from "./cluster/node-state.js";
import { mayMonitor, NeedsMonitor, Nothing, OwnFindings, PlacementProblem } from "./cluster/sections.js";
import { ShardTable } from "./cluster/shard-table.js";
import { useShards } from "./cluster/use-shards.js";
import { RecentEvents } from "./events.js";

// A chart has this many colours.
const CHARTED_NODES_MAX = 8;
const CELL_MAX = 20;
const FROM_PLACEMENT = "Cordons, drains, weights and warnings of full memory";

const dataOf = ({ uncountedShards, bytes }) =>
  uncountedShards && !bytes ? UNKNOWN : atLeast(uncountedShards, format.bytes(bytes));
/** A node that does not answer may lead the shards of which no other replica tells. */
const leadersOf = (node) => (node.problem && node.uncountedShards ? null : (node.leaders ?? 0));
const optional = (value, max) => (value ? html`<${Text} value=${value} max=${max} />` : UNKNOWN);

function restartsOf({ id, runs }) {
  if (!runs?.restarts) return runs ? "0" : UNKNOWN;
  const crashes = runs.crashes ? ` (${format.count(runs.crashes)} crashed)` : "";
  return html`<a class="nowrap" href=${href("events", { node: id })}>${format.count(runs.restarts)}${crashes}</a>`;
}

function columnsOf(status) {
  const gauge = (title, pick, maxOf, write, warnAt) => ({
    ...figure(title, pick),
    cell: (node) =>
      pick(node) === null
        ? UNKNOWN
        : html`<${Gauge} label=${title} value=${pick(node)} max=${maxOf(node)} warnAt=${warnAt}>${write(pick(node))}<//>`,
  });
  const leaders = format.sum(status.nodes, (node) => node.leaders);
  const textColumn = (title, field) => ({
    title,
    cell: (node) => optional(node[field], CELL_MAX),
    sort: (node) => node[field],
  });
  return [
    {
      title: "Node",
      cell: (node) => html`${nodeLink(node.id)}<p class="muted small"><${Text} value=${node.address} /></p>`,
      sort: (node) => node.id,
    },
    { title: "State", cell: (node) => stateOf(node, status), sort: (node) => node.state },

    status.nodes.some((node) => node.zone) && textColumn("Zone", "zone"),
    textColumn("Version", "version"),
    {
      title: "Uptime",
      cell: (node) => html`<span class="nowrap">${uptimeOf(node)}</span>`,
      sort: ({ runs }) => format.number(runs?.uptimeMs),
    },
    { title: "Restarts", cell: restartsOf, sort: ({ runs }) => format.number(runs?.restarts) },
    gauge("Leaders", leadersOf, () => leaders, format.count, Infinity),
    gauge(
      "Load",
      (node) => loadOf(node, status),
      () => 1,
      format.percent,
    ),
    gauge(
      "Memory",
      (node) => memoryOf(node, status),
      (node) => node.memoryLimitBytes,
      format.bytes,
    ),
    figure("Replicas", (node) => node.replicas),
    figure(
      "Data",
      (node) => node.bytes,
      (_, node) => dataOf(node),
    ),
    figure("Disk free", (node) => node.diskFreeBytes ?? null, format.bytes),
  ];
}

function hostStateOf({ nodes }, status) {
  const count = (tone, text, test) => {
    const found = nodes.filter(test).length;
    return (
      found > 0 &&
      html`<${Badge} tone=${tone}>${found < nodes.length ? `${found} ${text}` : format.capitalized(text)}<//>`
    );
  };
  const badges = [
    count("bad", "unreachable", (node) => !isUp(node)),
    count("bad", "with a bad disk", hasBadDisk),
    count("warn", "draining", (node) => node.draining),
    count("info", "cordoned", (node) => isCordoned(node, status)),
  ].filter(Boolean);
  return html`<span class="row">${badges.length > 0 ? badges : count("ok", "up", isUp)}</span>`;
}

/** Only where it says more than the list of nodes. */
function Hosts({ status }) {
  const members = membersOf(status).filter((node) => !node.replaced);
  const hosts = hostsOf(members);
  if (hosts.length === members.length) return null;
  const columns = [
    { title: "Host", cell: ({ name }) => optional(name), sort: ({ name }) => name },
    { title: "State", cell: (host) => hostStateOf(host, status) },
    { title: "Nodes", wide: true, cell: ({ nodes }) => listed(nodes.map(({ id }) => nodeLink(id))) },
    figure("Replicas", ({ nodes }) => format.sum(nodes, (node) => node.replicas)),
    { title: "History", cell: ({ name }) => html`<a href=${href("events", { host: name })}>Events</a>` },
  ];
  return html`<${Card} flush><${Table} label="Hosts" columns=${columns} rows=${hosts} rowKey=${({ name }) => name} /><//>`;
}

function Summary({ status }) {
  const nodes = membersOf(status);
  const up = nodes.filter(isUp);
  const trouble = troubleOf(nodes);
  const busiest = up.filter((node) => isHeard(node, status)).sort((a, b) => loadOf(b, status) - loadOf(a, status))[0];
  const tightest = up.filter((node) => node.diskFreeBytes).sort((a, b) => a.diskFreeBytes - b.diskFreeBytes)[0];
  const zones = new Set(nodes.map((node) => node.zone).filter(Boolean)).size;
  const leader = status.placementStatus?.leader;
  return html`<${Stats}>
    <${Stat} label="Nodes up" value="${up.length} of ${nodes.length}" tone=${trouble && "bad"}
      hint=${trouble || (zones ? `In ${format.plural(zones, "zone")}` : "No zones are set")} />
    <${Stat} label="Highest load" value=${format.percent(busiest ? loadOf(busiest, status) : null)}
      hint=${busiest && `Node ${busiest.id}`} />
    <${Stat} label="Least free disk" value=${format.bytes(tightest?.diskFreeBytes ?? null)}
      hint=${tightest && `Node ${tightest.id}`} />
    <${Stat} label="Placement leader" value=${leader ? `Node ${leader}` : "None known"} tone=${!leader && "bad"}
      hint=${leader ? "Runs the planner" : "The planner waits for one"} />
  <//>`;
}

const pointOf = (status) =>
  Object.fromEntries(
    (status.nodes ?? []).flatMap((node) => [
      [`leaders ${node.id}`, leadersOf(node)],
      [`load ${node.id}`, loadOf(node, status)],
    ]),
  );

const loadIn = (own) => own && format.number(own.busyPercent) / 100;
const sampledPointOf = ({ nodes = {} }) =>
  Object.fromEntries(
    Object.entries(nodes).flatMap(([id, own]) => [
      [`leaders ${id}`, own.leaders ?? 0],
      [`load ${id}`, loadIn(own)],
    ]),
  );

// An axis may have ticks between whole numbers.
const wholeOnly = (value) => (value % 1 ? "" : format.count(value));

function Charts({ nodes, points }) {
  const chart = (title, field, write) => {
    const series = nodes.map(({ id }) => ({ label: `Node ${id}:`, field: `${field} ${id}` }));
    return html`<${Card} title=${title}><${Chart} label="${title} of each node" ...${{ points, series, write }} /><//>`;
  };
  return html`<div class="columns">${chart("Leaders", "leaders", wholeOnly)}${chart("Load", "load", format.percent)}</div>`;
}

const isOfNode = (finding) => finding.node && !finding.group;

function AllNodes() {
  const query = useStatus();
  const points = useLastHour(useHistory(query, pointOf), sampledPointOf);
  const content = (status) => html`
    <${OwnFindings} status=${status} concerns=${isOfNode} isAlike=${isOfNode} />
    <${PlacementProblem} status=${status} what=${FROM_PLACEMENT} />
    <${Summary} status=${status} />
    <${Hosts} status=${status} />
    <${Card} flush><${Table} label="Nodes" columns=${columnsOf(status)} rows=${status.nodes} rowKey=${(node) => node.id} /><//>
    ${status.nodes.length <= CHARTED_NODES_MAX && html`<${Charts} nodes=${status.nodes} points=${points} />`}
  `;
  return html`<${Page} title="Nodes" description="The servers of the cluster, and how busy they are.">
    <${Loaded} query=${query}>${(status) => (mayMonitor(status) ? content(status) : html`<${NeedsMonitor} what="nodes" />`)}<//>
  <//>`;
}

function factsOf(node, status) {
  const labels = Object.entries(node.labels ?? {}).map(
    ([name, value]) => html`<${Text} mono value="${name}=${value}" />`,
  );
  const siblings = status.nodes.filter((other) => other.id !== node.id && hostOf(other) === hostOf(node));
  return [
    ["Address", optional(node.address)],
    siblings.length > 0 && ["On the same host", listed(siblings.map(({ id }) => nodeLink(id)))],
    ["Metrics and probes", optional(node.http)],
    ["Version", optional(node.version)],
    ["Uptime", uptimeOf(node)],
    ["Restarts", restartsOf(node)],
    ["Zone", optional(node.zone)],
    ["Weight", format.count(status.placementProblem && status.placementAgeMs === undefined ? null : node.weight)],
    ["TLS", optional(node.tls)],
    isUp(node) && ["Clock offset", format.duration(node.clockOffsetMs)],
    isCordoned(node, status) && ["Cordoned until", format.time(node.cordonedUntilMs)],
    labels.length > 0 && ["Labels", listed(labels)],
  ];
}

function commandsOf(node, status) {
  const removal = ["Remove it from the cluster", `node remove ${node.id}`];
  const showing = ["Show it with its replicas", `node show ${node.id}`];
  // The other commands need the placement group.
  if (status.placementProblem) return [showing];
  if (node.expected) return [removal];
  const isHeld = node.draining || isCordoned(node, status);
  // An address comes from a node, and must not put anything else into a command line.
  const host = /^\w[\w.:-]*$/.test(hostOf(node)) && hostsOf(status.nodes).length > 1 && hostOf(node);
  return [
    showing,
    isHeld
      ? ["Let it have replicas again", `node uncordon ${node.id}`]
      : ["Keep the planner away during a restart", `node cordon ${node.id} --for 10m`],
    !node.draining && ["Move all replicas off it", `node drain ${node.id} --wait`],
    isDrained(node) && removal,
    host && ["Before a restart of its host", `node cordon ${host}`],
    host && ["After the restart, wait for its host", `node uncordon ${host}`],
  ];
}

function NodeDetails({ status, node, points }) {
  if (!mayMonitor(status)) return html`<${NeedsMonitor} what="nodes" />`;
  if (!node) return html`<${Nothing} icon="search" title="No such node">It may have been removed from the cluster.<//>`;
  const chart = (label, field, write, max) =>
    html`<${Card} title=${label}>
      <${Chart} label=${label} points=${points} series=${[{ label, field }]} write=${write} max=${max} height=${140} />
    <//>`;
  return html`
    <${OwnFindings} status=${status} concerns=${(finding) => finding.node === node.id} isAlike=${(finding) => finding.node} />
    <${PlacementProblem} status=${status} what=${FROM_PLACEMENT} />
    <${Stats}>
      <${Stat} label="Leaders" value=${format.count(leadersOf(node))} hint="Of ${format.plural(node.replicas, "replica")}" />
      <${Stat} label="Data" value=${dataOf(node)} hint="In its replicas" />
      <${Stat} label="Memory" value=${format.bytes(memoryOf(node, status))}
        hint=${node.memoryLimitBytes && `Of ${format.bytes(node.memoryLimitBytes)}`} />
      <${Stat} label="Disk free" value=${format.bytes(node.diskFreeBytes ?? null)} />
    <//>
    <${Card}><${Facts} items=${factsOf(node, status)} /><//>
    ${points.some((point) => point.memory) && html`<div class="columns">${chart("Load", "load", format.percent, 1)}${chart("Memory", "memory", format.bytes)}</div>`}
    <${RecentEvents} node=${node.id} />
    <${Card} title="Shards on this node" flush>
      <${ShardTable} shards=${status.shards.filter((shard) => isOn(shard, node.id))} />
    <//>
    <${Commands} items=${commandsOf(node, status)} />
  `;
}

function OneNode({ id }) {
  const query = useShards();
  const node = query.data?.nodes?.find((each) => String(each.id) === id);
  const now = (status) => node && { load: loadOf(node, status), memory: memoryOf(node, status) };
  const sampled = ({ nodes }) => ({ load: loadIn(nodes?.[id]), memory: Number(nodes?.[id]?.memoryUsedBytes) });
  const points = useLastHour(useHistory(query, now, [id]), sampled);
  return html`<${Page} title="Node ${plain(id, 20)}" badge=${node && !query.isOld && stateOf(node, query.data)}
    parent=${{ label: "Nodes", href: href("nodes") }}>
    <${Loaded} query=${query}>${(status) => html`<${NodeDetails} status=${status} node=${node} points=${points} />`}<//>
  <//>`;
}

export const NodesPage = ({ params: { id } }) => (id ? html`<${OneNode} id=${id} />` : html`<${AllNodes} />`);
