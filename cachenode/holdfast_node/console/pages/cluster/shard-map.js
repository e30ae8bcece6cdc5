// The map: a column for each shard in key order, and a lane for each node. A leader's mark slides to its new lane.
// It is a picture. The table below it has the same facts for keyboards and screen readers.
import { classes, format, go, html, Text } from "../../kit.js";
import { boundOf, isHealthy, isUp, listed, nodeLink, shardLink, toneOf } from "./cells.js";

// Up to this many shards, each mark is an element. A thousand would take a second that way, so more become paths.
const ELEMENTS_MAX = 64;
// More shards continue in a further strip, as long as all strips together have no more lanes than this.
const STRIP_SHARDS = 250;
const LANES_MAX = 24;
// A namespace with a smaller share of a strip has no room for its name.
const NAMED_SHARE_MIN = 0.03;
// If more of a strip's shards are in trouble, frames would only hide the marks.
const FRAMED_SHARE_MAX = 0.1;
// A lag of fewer log entries is hardly more than what is in flight.
const BEHIND_MIN = 100;
const MOVED_SHARDS_NAMED = 4;

// Heights in pixels. From the top, a column has its state, the lanes, and a row for each of two bars.
const STATE_HEIGHT = 4;
const LANES_TOP = 10;
const ROOMY = { rowHeight: 30, markHeight: 24, barHeight: 16 };
const FLAT = { rowHeight: 17, markHeight: 15, barHeight: 12 };
const ROOMY_LANES_MAX = 9;
const BARS = { bytes: "Size", changesPerS: "Changes" };

const LEGEND = {
  leader: "Leader",
  follower: "Follower",
  moved: "New leader",
  vacant: "Last leader",
  behind: "Behind",
  lost: "No answer",
};

function stripsOf(shards, lanes) {
  const count = Math.max(1, Math.min(Math.ceil(shards.length / STRIP_SHARDS), Math.floor(LANES_MAX / lanes.length)));
  const size = Math.ceil(shards.length / count);
  return Array.from({ length: count }, (_, index) => shards.slice(index * size, (index + 1) * size));
}

/** The rectangles of a shard's column, from back to front: `{key, kind, top, height, text?}`. */
function marksOf(shard, { lanes, largest, rowHeight, markHeight, barHeight }) {
  const inRow = (row, height = markHeight) => ({ top: LANES_TOP + row * rowHeight + markHeight - height, height });
  const marks = [{ key: "state", kind: `state tone-${toneOf(shard.state)}`, top: 0, height: STATE_HEIGHT }];
  for (const { node, lag } of shard.replicas) {
    const look =
      lag >= BEHIND_MIN ? { kind: "behind", text: `−${format.compact(lag)}` } : { kind: lag < 0 ? "lost" : "follower" };
    marks.push({ key: node, ...look, ...inRow(lanes.indexOf(node)) });
  }
  if (lanes.includes(shard.lastLeader)) {
    const kind = shard.hasNewLeader ? "moved" : shard.leader ? "leader" : "vacant";
    marks.push({ key: "leader", kind, text: shard.group, ...inRow(lanes.indexOf(shard.lastLeader)) });
  }
  Object.keys(BARS).forEach((field, index) => {
    const height = 1 + Math.round((barHeight * format.number(shard[field])) / (largest[field] || 1));
    if (shard[field] !== undefined) marks.push({ key: field, kind: field, ...inRow(lanes.length + index, height) });
  });
  return marks;
}

function describe({ group, namespace, leader, bytes = null, changesPerS = null }) {
  const size = bytes === null ? "" : `, ${format.bytes(bytes)}, changes: ${format.rate(changesPerS)}`;
  return `Shard ${group} of ${namespace}: ${leader ? `node ${leader} leads` : "no leader"}${size}`;
}

const open = (shard) => go("shards", { id: shard.group });
const byNamespace = (shards) => [...Map.groupBy(shards, (shard) => shard.namespace)];
const nameOf = (namespace) => html`<span class="map-name"><${Text} value=${namespace} /></span>`;

function Elements({ shards, layout }) {
  const mark = ({ key, kind, top, height, text }) =>
    html`<i key=${key} class="mark ${kind}" style=${{ top: `${top}px`, height: `${height}px` }}>
      ${text && html`<span>${text}</span>`}
    </i>`;
  const column = (shard) =>
    html`<div key=${shard.group} class="map-shard" title=${describe(shard)} onClick=${() => open(shard)}>
      <div style=${{ height: `${layout.height}px` }}>${marksOf(shard, layout).map(mark)}</div>
      <span class="map-bound">${shard.start ? boundOf(shard, shard.start) : html`<span class="text">−∞</span>`}</span>
    </div>`;
  const namespace = ([name, own]) =>
    html`<div key=${name} class="map-namespace" style=${{ flexGrow: own.length }}>${nameOf(name)}${own.map(column)}</div>`;
  return html`<div class="map-namespaces">${byNamespace(shards).map(namespace)}</div>`;
}

/** One path for each kind of mark. A shard in trouble gets a frame, as its column may be thinner than a pixel. */
function Paths({ shards, layout }) {
  // Leaders cover the marks of their replicas, so the order matters.
  const paths = new Map(["follower", "behind", "lost", "leader"].map((kind) => [kind, ""]));
  const hasFrames = shards.filter((shard) => !isHealthy(shard)).length <= FRAMED_SHARE_MAX * shards.length;
  shards.forEach((shard, x) => {
    const marks = marksOf(shard, layout);
    if (hasFrames && !isHealthy(shard))
      marks.push({ kind: `trouble tone-${toneOf(shard.state)}`, top: 0, height: layout.height });
    for (const { kind, top, height } of marks) {
      paths.set(kind, `${paths.get(kind) ?? ""}M${x} ${top}h1v${height}h-1z`);
    }
  });
  const pointedAt = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    return shards[Math.floor(((clientX - left) / width) * shards.length)] ?? shards.at(-1);
  };
  const name = ([namespace, own]) => {
    const share = own.length / shards.length;
    const place = { left: `${(100 * shards.indexOf(own[0])) / shards.length}%`, width: `${100 * share}%` };
    return share >= NAMED_SHARE_MIN && html`<div class="map-span" style=${place}>${nameOf(namespace)}</div>`;
  };
  return html`<div class="map-paths" onClick=${(event) => open(pointedAt(event))}
    onPointerMove=${(event) => event.currentTarget.setAttribute("title", describe(pointedAt(event)))}>
    ${byNamespace(shards).map(name)}
    <svg viewBox="0 0 ${shards.length} ${layout.height}" preserveAspectRatio="none" width="100%" height=${layout.height}>
      ${[...paths].map(([kind, d]) => html`<path key=${kind} class="mark ${kind}" d=${d} />`)}
    </svg>
  </div>`;
}

function Strip({ shards, nodes, layout }) {
  const lane = (id) => {
    const isDown = nodes?.some((node) => node.id === id && !isUp(node));
    return html`<div class=${classes("map-lane", isDown && "down")}>
      ${nodes ? nodeLink(id) : `Node ${id}`}${isDown && html`<span>unreachable</span>`}
    </div>`;
  };
  const rows = {
    marginTop: `${LANES_TOP}px`,
    gridAutoRows: `${layout.rowHeight}px`,
    lineHeight: `${layout.markHeight}px`,
  };
  return html`<div class="map-strip">
    <div class="map-lanes" style=${rows}>
      ${layout.lanes.map(lane)}${Object.values(BARS).map((label) => html`<div>${label}</div>`)}
    </div>
    <div role="img" aria-label="Map of ${format.plural(shards.length, "shard")}" style=${{ lineHeight: rows.lineHeight }}>
      <${shards.length <= ELEMENTS_MAX ? Elements : Paths} shards=${shards} layout=${layout} />
    </div>
  </div>`;
}

function moveText({ at, from, shards }) {
  const which =
    shards.length > MOVED_SHARDS_NAMED
      ? format.plural(shards.length, "shard")
      : listed(shards.map((shard) => shardLink(shard.group)));
  const to = [...new Set(shards.map((shard) => shard.leader))].sort((a, b) => a - b);
  return html`<li key="${at} ${from}">
    <span class="muted">${format.clock(at)}</span>
    <span>${which}: the lead has moved from node ${from} to ${to.length > 1 ? "nodes" : "node"} ${to.join(", ")}</span>
  </li>`;
}

/** `shards` are some of `status.shards`, at least one. */
export function ShardMap({ status, shards }) {
  const holders = shards.flatMap((shard) => shard.replicas.map((replica) => replica.node));
  const lanes = [...new Set(holders)].sort((a, b) => a - b);
  const strips = stripsOf(shards, lanes);
  const most = (field) => [field, Math.max(...shards.map((shard) => format.number(shard[field])))];
  const bars = Object.keys(BARS);
  const sizes = lanes.length * strips.length <= ROOMY_LANES_MAX ? ROOMY : FLAT;
  const height = LANES_TOP + (lanes.length + bars.length) * sizes.rowHeight;
  const layout = { lanes, largest: Object.fromEntries(bars.map(most)), height, ...sizes };
  return html`
    <div class="map">${strips.map((own) => html`<${Strip} shards=${own} nodes=${status.nodes} layout=${layout} />`)}</div>
    <ul class="legend">
      ${Object.entries(LEGEND).map(([kind, label]) => html`<li><span class="swatch mark ${kind}" />${label}</li>`)}
    </ul>
    <div class="moves" role="log" aria-label="Changes of leaders"><ul>${status.moves.map(moveText)}</ul></div>
  `;
}
