// The page "Shards": the map and the table of all shards, and one shard with its replicas.
import {
  Badge,
  Card,
  Checkbox,
  Commands,
  Facts,
  format,
  href,
  html,
  Loaded,
  Loading,
  Notice,
  Page,
  plain,
  Select,
  Sentence,
  Stat,
  Stats,
  setParams,
  Table,
  useCall,
} from "../kit.js";
import {
  atLeast,
  figure,
  isHealthy,
  isOn,
  lagText,
  namespaceLink,
  nodeLink,
  rangeOf,
  shardLink,
  stateBadge,
  toneOf,
} from "./cluster/cells.js";
import { mayMonitor, Nothing, OwnFindings } from "./cluster/sections.js";
import { ShardMap } from "./cluster/shard-map.js";
import { leaderOf, ShardTable } from "./cluster/shard-table.js";
import { useShards } from "./cluster/use-shards.js";

const SUCCESSORS_MS = 5000;

const isNumber = (id) => /^\d{1,18}$/.test(id);

function Summary({ shards }) {
  const count = (label, state, hint) => {
    const found = shards.filter((shard) => shard.state === state).length;
    return html`<${Stat} label=${label} value=${format.count(found)} hint=${hint} tone=${found > 0 && toneOf(state)} />`;
  };
  const counted = shards.filter((shard) => shard.bytes !== undefined);
  const total = (field, write) =>
    atLeast(
      counted.length < shards.length,
      write(counted.length ? format.sum(counted, (shard) => shard[field]) : null),
    );
  return html`<${Stats}>
    <${Stat} label="Healthy" value="${format.count(shards.filter(isHealthy).length)} of ${format.count(shards.length)}"
      hint="With all their replicas" />
    ${count("Degraded", "STATE_DEGRADED", "With fewer replicas")}
    ${count("Unavailable", "STATE_UNAVAILABLE", "Without a known leader")}
    <${Stat} label="Size" value=${total("bytes", format.bytes)} hint="Keys: ${total("keys", format.count)}" />
  <//>`;
}

function Filters({ status, params: { namespace = "", troubled } }) {
  const names = new Set(["", ...(status?.namespaces ?? []).map((each) => each.namespace.name), namespace]);
  const options = [...names].map((value) => ({ value, label: plain(value) || "All namespaces" }));
  return html`
    <${Checkbox} label="Only with problems" checked=${Boolean(troubled)}
      onChange=${(isSet) => setParams({ troubled: isSet ? "yes" : "" })} />
    <${Select} label="Namespace" hideLabel value=${namespace} options=${options}
      onChange=${(value) => setParams({ namespace: value })} />
  `;
}

function AllShards({ status, params: { namespace, troubled } }) {
  const chosen = status.shards.filter((shard) => !namespace || shard.namespace === namespace);
  if (chosen.length === 0) {
    return html`<${Nothing} icon="shards" title="No shards">
      ${namespace ? "This namespace does not exist, or you have no permission on it." : "You have no permission on any namespace."}
    <//>`;
  }
  const shards = troubled ? chosen.filter((shard) => !isHealthy(shard)) : chosen;
  const { placement } = status;
  const placementLink =
    placement &&
    html`<a href=${href("shards", { id: placement.group })}>Placement group</a>${stateBadge(placement.state)}`;
  return html`<${Summary} shards=${chosen} />
    ${
      shards.length === 0
        ? html`<${Nothing} icon="ok" tone="ok" title="No shard has a problem" />`
        : html`
          <${Card} title="Leaders and replicas" description="A column for each shard, in key order" actions=${placementLink}>
            <${ShardMap} status=${status} shards=${shards} />
          <//>
          <${Card} flush><${ShardTable} shards=${shards} /><//>`
    }`;
}

function roleOf({ node, lag, report }, shard) {
  if (lag < 0) return html`<${Badge} tone="bad">${lagText(lag)}<//>`;
  if (node === shard.leader) return html`<${Badge} tone="info">Leader<//>`;
  if (report?.role === "ROLE_LEADER") return html`<${Badge} tone="warn">Leader without a majority<//>`;
  return html`<${Badge}>${report?.role === "ROLE_CANDIDATE" ? "Candidate" : "Follower"}<//>`;
}

function Replicas({ status, shard }) {
  const isMonitor = mayMonitor(status);
  const reported = (title, field) => isMonitor && figure(title, ({ report }) => (report ? report[field] : null));
  const columns = [
    { title: "Node", cell: ({ node }) => (isMonitor ? nodeLink(node) : `Node ${node}`) },
    { title: "Role", cell: (replica) => roleOf(replica, shard) },
    figure("Lag", ({ lag }) => (lag < 0 || !shard.leader ? null : lag)),
    reported("Term", "term"),
    reported("Committed", "commitIndex"),
    reported("Applied", "appliedIndex"),
    shard.namespace && reported("Revision", "revision"),
    shard.namespace && reported("Keys", "keys"),
  ];
  const rows = shard.replicas.map((replica) => ({ ...replica, report: status.replicas?.[replica.node] }));
  return html`<${Card} title="Replicas" description="Lag counts log entries. Under load, a few are normal." flush>
    <${Table} label="Replicas" columns=${columns} rows=${rows} rowKey=${(row) => row.node} />
  <//>`;
}

function factsOf(status, shard) {
  const leader = ["Leader", leaderOf(shard)];
  if (!shard.namespace) return [leader, ["Stores", "The map, nodes, plans and permissions"]];
  const own = status.shards.filter((each) => each.namespace === shard.namespace);
  const neighbour = (label, step) => {
    const other = own[own.indexOf(shard) + step];
    return other && [label, shardLink(other.group)];
  };
  return [
    ["Namespace", namespaceLink(shard.namespace)],
    ["Range", rangeOf(shard, Infinity)],
    leader,
    ["Keys", format.count(shard.keys ?? null)],
    ["Size", format.bytes(shard.bytes ?? null)],
    ["Changes", format.rate(shard.changesPerS ?? null)],
    neighbour("Previous", -1),
    neighbour("Next", 1),
  ];
}

function NoSuchShard() {
  return html`<${Nothing} icon="search" title="No such shard">
    No shard has this number, and none of the last 500 plans has replaced it. Or you have no permission on its namespace.
  <//>`;
}

/** What became of a number that is not in the map. */
function Successors({ status, id }) {
  const query = useCall("Placement/GetSuccessors", { group: id }, { everyMs: SUCCESSORS_MS });
  if (query.error?.reason === "INVALID") return html`<${NoSuchShard} />`;
  const content = ({ shards = [], explanation }) => {
    if (!explanation) return html`<${Loading} />`; // it is newer than the status
    const groups = new Set(shards.map((shard) => shard.group));
    const current = status.shards.filter((shard) => groups.has(shard.group));
    const isPlacement = groups.has(status.placement?.group);
    return html`
      <${Notice} title="This number is no longer in use">
        <${Sentence} value=${explanation} />
        ${isPlacement && html`<p><a href=${href("shards", { id: status.placement.group })}>Placement group</a></p>`}
      <//>
      ${current.length > 0 && html`<${Card} title="Its successors" flush><${ShardTable} shards=${current} /><//>`}
    `;
  };
  return html`<${Loaded} query=${query}>${content}<//>`;
}

function OneShard({ status, shard, id }) {
  if (!shard) return isNumber(id) ? html`<${Successors} status=${status} id=${id} />` : html`<${NoSuchShard} />`;
  // A change needs the placement group, and a leader of the shard.
  const canChange = !status.placementProblem && Boolean(shard.leader);
  const commands = [
    ["Show it with its replicas", `shard show ${shard.group}`],
    canChange && ["Let another replica lead", `shard transfer-leader ${shard.group}`],
    canChange && shard.namespace && ["Split it into halves", `shard split ${shard.group} --middle`],
  ];
  const concerns = ({ group, node }) => (group ? group === shard.group : isOn(shard, node));
  return html`
    <${OwnFindings} status=${status} concerns=${concerns} />
    <${Card}><${Facts} items=${factsOf(status, shard)} /><//>
    <${Replicas} status=${status} shard=${shard} />
    ${mayMonitor(status) && html`<${Commands} items=${commands} />`}
  `;
}

export function ShardsPage({ params }) {
  const { id } = params;
  const query = useShards(isNumber(id) ? id : undefined);
  if (!id) {
    return html`<${Page} title="Shards" description="Ranges of keys, and the nodes that hold them."
      actions=${html`<${Filters} status=${query.data} params=${params} />`}>
      <${Loaded} query=${query}>${(status) => html`<${AllShards} status=${status} params=${params} />`}<//>
    <//>`;
  }
  const shard = query.data && [...query.data.shards, query.data.placement].find((each) => each?.group === id);
  return html`<${Page} title=${shard && !shard.namespace ? "Placement group" : `Shard ${plain(id, 20)}`}
    badge=${shard && !query.isOld && stateBadge(shard.state)} parent=${{ label: "Shards", href: href("shards") }}>
    <${Loaded} query=${query}>${(status) => html`<${OneShard} status=${status} shard=${shard} id=${id} />`}<//>
  <//>`;
}
