// Shards as a table.
import { Empty, format, html, Table } from "../../kit.js";
import { atLeast, figure, lagText, namespaceLink, nodeLink, rangeOf, shardLink, stateBadge } from "./cells.js";

/** That of the replica which is furthest behind, among those that answer. Without a leader there is no measure. */
function lagOf({ leader, replicas }) {
  const known = replicas.map((replica) => replica.lag).filter((lag) => lag !== null && lag >= 0);
  return leader && known.length > 0 ? Math.max(...known) : null;
}

function lagCell(lag, { replicas }) {
  const isPartial = replicas.some((replica) => replica.lag < 0);
  return atLeast(isPartial, format.count(lag));
}

export function leaderOf({ leader, hasNewLeader, move }) {
  if (!leader) return html`<span class="toned tone-bad">None known</span>`;
  return html`${nodeLink(leader)}${hasNewLeader && html` <span class="was-leader">was ${move.from}</span>`}`;
}

function replicasOf({ replicas }) {
  const chip = ({ node, lag }) =>
    lag < 0
      ? html`<s class="tone-bad" title="Node ${node}: ${lagText(lag)}">${node}</s> `
      : html`<span>${node}</span> `;
  return html`<span class="replicas">${replicas.map(chip)}</span>`;
}

const COLUMNS = [
  { title: "Shard", cell: (shard) => shardLink(shard.group), sort: (shard) => Number(shard.group) },
  { title: "State", cell: (shard) => stateBadge(shard.state), sort: (shard) => shard.state },
  { title: "Namespace", cell: (shard) => namespaceLink(shard.namespace), sort: (shard) => shard.namespace },
  { title: "Leader", cell: leaderOf, sort: (shard) => shard.leader },
  { title: "Range", wide: true, cell: rangeOf },
  { title: "Replicas", cell: replicasOf },
  figure("Lag", lagOf, lagCell),
  figure("Keys", (shard) => shard.keys ?? null),
  figure("Size", (shard) => shard.bytes ?? null, format.bytes),
  figure("Changes", (shard) => shard.changesPerS ?? null, format.rate),
];

export function ShardTable({ shards }) {
  return html`<div class="shard-table">
    <${Table} label="Shards" columns=${COLUMNS} rows=${shards} rowKey=${(shard) => shard.group} pageRows=${25}
      empty=${html`<${Empty} icon="shards" title="No shards" />`} />
  </div>`;
}
