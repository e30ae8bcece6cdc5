// The page "Events": what has happened, and when. Also the card with the latest events, for other pages.
import {
  Badge,
  Card,
  call,
  Empty,
  format,
  href,
  html,
  Loaded,
  Message,
  Notice,
  Page,
  plain,
  Select,
  setParams,
  Table,
  Text,
  useCall,
  usePoll,
  useStatus,
} from "../kit.js";
import { hostOf, hostsOf, UNKNOWN } from "./cluster/cells.js";
import { mayMonitor } from "./cluster/sections.js";
import { subjectOf, TONES } from "./overview/findings.js";

const POLL_MS = 5000;
const DAY_MS = 86_400_000;
const LIMIT = 300;
const RECENT_MAX = 6;
const HOST_MAX = 24;
const LABELS = {
  "node-started": "Started",
  "node-stopped": "Stopped",
  "node-crashed": "Crashed",
  "node-cut-off": "Cut off",
  "node-lost": "No contact",
  "node-joined": "Joined",
  "node-removed": "Removed",
  "events-lost": "Events lost",
};
const OUTAGES = ["node-crashed", "node-cut-off", "node-lost"];
const FILTERS = {
  "": { label: "All events", kinds: [] },
  outages: { label: "Crashes and lost contact", kinds: OUTAGES },
  nodes: { label: "Nodes", kinds: Object.keys(LABELS) },
  findings: { label: "Findings", kinds: ["finding"] },
  elections: { label: "Elections", kinds: ["election"] },
  plans: { label: "Plans", kinds: ["plan"] },
  upgrades: { label: "Upgrades", kinds: ["upgrade"] },
};

const keyOf = (event) =>
  JSON.stringify([event.kind, event.topic, event.node, event.namespace, event.job, event.timeMs]);

/** What keeps happening is listed by its latest time. */
const whenOf = ({ count, timeMs, lastMs }) => Number(count > 1 ? lastMs : timeMs);

function lasted({ kind, state, count, timeMs, lastMs }) {
  const seconds = Math.round((lastMs - timeMs) / 1000);
  const span = seconds > 0 ? format.duration(1000 * seconds) : "under 1 s";
  const isOngoing = state === "STATE_ONGOING";
  if (count > 1)
    return `${format.count(count)} times${seconds > 0 ? ` in ${span}` : ""}${isOngoing ? ", ongoing" : ""}`;
  if (isOngoing) return `${span}, ongoing`;
  if (state === "STATE_END_UNKNOWN") return `≥ ${format.duration(1000 * seconds)}, end not seen`;
  if (state !== "STATE_ENDED") return UNKNOWN;
  return kind === "node-stopped" || kind === "node-crashed" ? `Down for ${span}` : span;
}

function what(event) {
  const { kind, topic } = event;
  const subject = kind === "plan" ? href("plans") : subjectOf({ ...event, kind: kind === "finding" ? topic : kind });
  const text = html`<${Message} value=${event.text} />`;
  return html`<p class="event-text">${subject ? html`<a href=${subject}>${text}</a>` : text}</p>`;
}

function badge({ kind, severity }) {
  const tone = kind === "node-crashed" ? "bad" : (TONES[severity] ?? "neutral");
  return html`<${Badge} tone=${tone}>${LABELS[kind] ?? plain(kind)}<//>`;
}

const columnsOf = (nowMs) => [
  {
    title: "When",
    cell: (event) => html`<span class="nowrap">${format.time(whenOf(event))}
      <span class="muted small event-age">${format.ago(whenOf(event), Number(nowMs))}</span></span>`,
  },
  { title: "What happened", wide: true, cell: what },
  {
    title: "Host",
    cell: (event) =>
      event.address ? html`<span class="nowrap"><${Text} max=${HOST_MAX} value=${hostOf(event)} /></span>` : UNKNOWN,
  },
  { title: "Kind", cell: badge },
  { title: "Lasted", cell: (event) => html`<span class="nowrap">${lasted(event)}</span>` },
];

function Missing({ nodes }) {
  const line = ({ node, problem }) => html`<p>${node ? `Node ${node}` : "A node"} <${Message} value=${problem} />.</p>`;
  return html`<${Notice} tone="warn" title="Events that only these nodes have seen are not known">${nodes.map(line)}<//>`;
}

function Events({ label, answer: { events, nowMs, missingNodes } }) {
  const title = missingNodes ? "None on the nodes that have answered" : "No such event is known";
  return html`<${Table} label=${label} columns=${columnsOf(nowMs)} rows=${events} rowKey=${keyOf}
    empty=${html`<${Empty} icon="events" title=${title} />`} />`;
}

/** Crashes and other trouble get their places first, so that the events of a restart do not hide its cause. */
async function loadRecent(node, signal) {
  const requests = [
    { kinds: ["node-crashed"], limit: 3, withinMs: 7 * DAY_MS },
    { kinds: ["node-cut-off", "node-lost", "finding"], limit: 2, withinMs: DAY_MS },
    { limit: RECENT_MAX },
  ];
  const answers = await Promise.all(requests.map((each) => call("Cluster/ListEvents", { ...each, node }, { signal })));
  const found = new Map(answers.flatMap((answer) => answer.events ?? []).map((event) => [keyOf(event), event]));
  return { ...answers[0], events: [...found.values()].slice(0, RECENT_MAX).sort((a, b) => whenOf(b) - whenOf(a)) };
}

/** Of the cluster, or of one `node`. */
export function RecentEvents({ node }) {
  const query = usePoll((signal) => loadRecent(node, signal), [node], { everyMs: 2 * POLL_MS });
  const missing = query.data?.missingNodes?.map((each) => (each.node ? `node ${each.node}` : "a node")).join(", ");
  return html`<${Card} title="Recent events" description=${missing && `Not from ${missing}`} flush
    actions=${html`<a href=${href("events", { node })}>All events</a>`}>
    <${Loaded} query=${query}>${(answer) => html`<${Events} label="Recent events" answer=${answer} />`}<//>
  <//>`;
}

export function EventsPage({ params }) {
  const status = useStatus().data;
  const show = Object.hasOwn(FILTERS, params.show ?? "") ? (params.show ?? "") : "";
  const node = /^\d{1,9}$/.test(params.node) ? params.node : "";
  const host = params.host ?? "";
  const request = { limit: LIMIT, kinds: FILTERS[show].kinds, node: Number(node), host };
  const query = useCall("Cluster/ListEvents", request, { everyMs: POLL_MS });
  const isLimited = status && !mayMonitor(status);

  const ids = new Set(["", ...(status?.nodes ?? []).map(({ id }) => String(id)), node]);
  const hosts = new Set(["", ...hostsOf(status?.nodes ?? []).map(({ name }) => name), host]);
  const filters = html`
    <${Select} label="Kind" hideLabel value=${show} onChange=${(chosen) => setParams({ show: chosen })}
      options=${Object.entries(FILTERS).map(([value, { label }]) => ({ value, label }))} />
    <${Select} label="Host" hideLabel value=${host} onChange=${(chosen) => setParams({ host: chosen })}
      options=${[...hosts].map((value) => ({ value, label: value ? plain(value, HOST_MAX) : "All hosts" }))} />
    <${Select} label="Node" hideLabel value=${node} onChange=${(chosen) => setParams({ node: chosen })}
      options=${[...ids].map((value) => ({ value, label: value ? `Node ${value}` : "All nodes" }))} />
  `;
  const content = (answer) => html`
    ${answer.missingNodes && html`<${Missing} nodes=${answer.missingNodes} />`}
    <${Card} flush><${Events} label="Events" answer=${answer} /><//>
    ${answer.hasMore && html`<p class="muted">These are the latest ${LIMIT}. Choose a kind or a node to see earlier ones.</p>`}
  `;
  const description = isLimited
    ? "Findings about your namespaces. The other events need the role monitor."
    : "What has happened to the cluster, the latest first.";
  return html`<${Page} title="Events" description=${description} actions=${!isLimited && filters}>
    <${Loaded} query=${query}>${content}<//>
  <//>`;
}
