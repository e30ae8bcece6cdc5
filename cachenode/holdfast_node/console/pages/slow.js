// The page "Slow operations": where each has spent its time.
import {
  Badge,
  Bar,
  Card,
  Copy,
  Dialog,
  Facts,
  format,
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
  Time,
  useCall,
  useRef,
  useState,
  useStatus,
} from "../kit.js";
import { figure, namespaceLink, nodeLink, shardLink, UNKNOWN } from "./cluster/cells.js";
import { mayMonitor, Nothing } from "./cluster/sections.js";

const POLL_MS = 3000;
const PAGE_ROWS = 25;
// In the order in which an operation passes them, with the colour of each.
const PART_TONES = {
  queue: "3",
  retry: "7",
  forward: "5",
  disk: "1",
  quorum: "2",
  barrier: "4",
  apply: "6",
  answer: "8",
};

const microseconds = (value) => format.duration(format.number(value) / 1000);
const kindOf = ({ kind, count }) =>
  `${format.capitalized(format.words(kind))}${count > 1 ? ` × ${format.count(count)}` : ""}`;
const keyOf = (row) => [row.node, row.beganMs, row.group, row.durationUs].join();
const longestOf = (items = []) =>
  items.toSorted((a, b) => format.number(b.durationUs) - format.number(a.durationUs))[0];

function Breakdown({ parts = [], ...rest }) {
  const segments = parts.map(({ name, durationUs }) => ({
    label: format.capitalized(name),
    value: durationUs,
    tone: PART_TONES[name] ?? "neutral",
  }));
  return html`<${Bar} label="Time spent" parts=${segments} write=${microseconds} ...${rest} />`;
}

function Details({ operation, onClose }) {
  const { beganMs, durationUs, namespace, group, node, level, error, forwardedTo, traceId, parts, advice } = operation;
  const facts = [
    ["Began", format.time(beganMs)],
    ["Node", nodeLink(node)],
    forwardedTo && ["Forwarded to", nodeLink(forwardedTo)],
    namespace && ["Namespace", namespaceLink(namespace)],
    group && ["Shard", shardLink(group)],
    level && ["Read level", format.words(level, "LEVEL")],
    error && ["Error", html`<${Badge} tone="bad">${error}<//>`],
  ];
  return html`<${Dialog} title="${kindOf(operation)} took ${microseconds(durationUs)}" onClose=${onClose}>
    <div class="stack">
      <${Breakdown} parts=${parts} />
      <${Notice}><${Message} value=${advice} /><//>
      <${Facts} items=${facts} />
      ${traceId && html`<div class="row">Trace <${Text} mono value=${traceId} /><${Copy} value=${traceId} label="Copy the trace id" /></div>`}
    </div>
  <//>`;
}

/** The parts of all operations, added up. */
function Total({ answer: { operations, omitted, slowest = longestOf(operations) }, open }) {
  const byName = Map.groupBy(
    operations.flatMap((each) => each.parts ?? []),
    (part) => part.name,
  );
  const names = [...new Set([...Object.keys(PART_TONES), ...byName.keys()])].filter((name) => byName.has(name));
  const parts = names.map((name) => ({ name, durationUs: format.sum(byName.get(name), (part) => part.durationUs) }));
  const total = format.sum(parts, (part) => part.durationUs);
  const { length } = operations;
  const scope = omitted
    ? `latest ${length} of ${format.plural(length + omitted, "operation")}`
    : format.plural(length, "operation");
  return html`<${Card} title="Where the time went" description="Summed over the ${scope} that the nodes remember">
    <${Breakdown} parts=${parts} write=${(value) => format.percent(value / total)} />
    <p>
      <button type="button" class="link" aria-haspopup="dialog" onClick=${() => open(slowest)}>
        <b>The slowest${omitted ? ` of all ${format.count(length + omitted)}` : ""} took ${microseconds(slowest.durationUs)}.</b>
      </button>${" "}
      <${Message} value=${slowest.advice} />
    </p>
  <//>`;
}

function timeSpent({ parts }) {
  const longest = longestOf(parts);
  return html`<div class="time-spent">
    <${Breakdown} parts=${parts} legend=${false} />
    ${longest && html`<span class="small nowrap"><span class="muted">${format.capitalized(longest.name)}</span> ${microseconds(longest.durationUs)}</span>`}
  </div>`;
}

const columnsOf = (open) => [
  {
    title: "Operation",
    cell: (row) => html`<span class="row">
      <button type="button" class="link nowrap" aria-haspopup="dialog" value=${keyOf(row)}
        onClick=${() => open(row)}>${kindOf(row)}</button>
      ${row.error && html`<${Badge} tone="bad">${row.error}<//>`}
    </span>`,
    sort: (row) => row.kind,
  },
  { title: "When", cell: (row) => html`<${Time} ms=${row.beganMs} />`, sort: (row) => Number(row.beganMs) },
  {
    title: "Namespace",
    cell: (row) => (row.namespace ? namespaceLink(row.namespace) : UNKNOWN),
    sort: (row) => row.namespace,
  },
  {
    title: "Shard",
    cell: (row) => (row.group ? shardLink(row.group) : UNKNOWN),
    sort: (row) => format.number(row.group),
  },
  { title: "Node", cell: (row) => nodeLink(row.node), sort: (row) => row.node },
  figure("Duration", (row) => row.durationUs, microseconds),
  { title: "Time spent, and the longest part", wide: true, cell: timeSpent },
];

function Missing({ nodes }) {
  const line = ({ node, problem }) => html`<p>Node ${node}: <${Message} value=${problem} /></p>`;
  return html`<${Notice} tone="warn" title="The operations of ${format.plural(nodes.length, "node")} are missing">
    ${nodes.map(line)}
  <//>`;
}

/** Under load each answer replaces all rows. The one with the keyboard's focus stays on the first page. */
function useRows(operations = []) {
  const shown = useRef([]);
  const focusedKey = useRef();
  // A dialog gives the focus back when it closes.
  if (!document.activeElement?.closest("dialog"))
    focusedKey.current = document.activeElement?.closest("tbody tr")?.querySelector("button")?.value;
  const isFocused = (row) => keyOf(row) === focusedKey.current;
  const focused = shown.current.find(isFocused);
  const wouldLeave = focused && !operations.slice(0, PAGE_ROWS).some(isFocused);
  const others = operations.filter((row) => !isFocused(row));
  shown.current = wouldLeave ? others.toSpliced(PAGE_ROWS - 1, 0, focused) : operations;
  return shown.current;
}

function Operations({ answer }) {
  const [opened, open] = useState();
  const { operations, thresholdMs, silentNodes, omitted } = answer;
  const rows = useRows(operations);
  const none = thresholdMs
    ? html`<${Nothing} icon="slow" title="No slow operations${silentNodes ? " on the nodes that answered" : ""}">None has taken ${format.duration(thresholdMs)} or longer.<//>`
    : html`<${Nothing} icon="slow" title="This node keeps no slow operations">Its setting <code>slow_ms</code> is 0.<//>`;
  const list = () => html`
    <${Total} answer=${answer} open=${open} />
    <${Card} flush>
      <${Table} label="Slow operations" columns=${columnsOf(open)} rows=${rows} rowKey=${keyOf} pageRows=${PAGE_ROWS} />
    <//>
    ${omitted > 0 && html`<p class="muted">These are the latest ${operations.length}. Choose a namespace or a node to see earlier ones.</p>`}`;
  return html`${silentNodes && html`<${Missing} nodes=${silentNodes} />`}
    ${operations ? list() : none}
    ${opened && html`<${Details} operation=${opened} onClose=${() => open(undefined)} />`}`;
}

function filter(label, name, value, values, labelOf) {
  const options = [...new Set([...values, value])].map((each) => ({ value: each, label: labelOf(plain(each)) }));
  return html`<${Select} label=${label} hideLabel value=${value} options=${options}
    onChange=${(chosen) => setParams({ [name]: chosen })} />`;
}

export function SlowPage({ params }) {
  const status = useStatus();
  const { nodes = [], namespaces = [] } = status.data ?? {};
  // Those who may not monitor must name a namespace of which they may read all keys. Only such a one has rates.
  const names = namespaces.filter((each) => each.rates).map((each) => each.namespace.name);
  const choices = status.data && mayMonitor(status.data) ? ["", ...names] : names;
  const namespace = params.namespace || choices[0];
  const node = /^\d{1,9}$/.test(params.node) ? params.node : "";
  const isAllowed = namespace !== undefined;
  const request = { namespace, node: Number(node) };
  const query = useCall("Tracing/ListSlowOperations", request, { everyMs: POLL_MS, enabled: isAllowed });

  const filters = html`
    ${filter("Namespace", "namespace", namespace, choices, (name) => name || "All namespaces")}
    ${nodes.length > 0 && filter("Node", "node", node, ["", ...nodes.map(({ id }) => String(id))], (id) => (id ? `Node ${id}` : "All nodes"))}
  `;
  const denied = () => html`<${Nothing} icon="lock" title="You do not have permission to see slow operations">
    They need the role <code>monitor</code>, or permission to read all keys of a namespace.
  <//>`;
  const thresholdMs = query.data?.thresholdMs;
  return html`<${Page} title="Slow operations" actions=${isAllowed && filters}
    description="Those that took ${thresholdMs ? `${format.duration(thresholdMs)} or longer` : "long"} inside a node.">
    <${Loaded} query=${isAllowed ? query : status}>${isAllowed ? (answer) => html`<${Operations} answer=${answer} />` : denied}<//>
  <//>`;
}
