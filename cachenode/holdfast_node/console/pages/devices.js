// The page "Devices": finds and counts them. With the parameter `device` it shows one.
import {
  Badge,
  Button,
  Card,
  Checkbox,
  Command,
  call,
  Empty,
  Field,
  Form,
  format,
  href,
  html,
  Notice,
  Select,
  setParams,
  sorted,
  Table,
  Text,
  textOf,
  useLayoutEffect,
  useSession,
  useState,
} from "../kit.js";
import { Agreement, Connection, DeviceLink, Heard, Labels, RefusedRow } from "./fleet/cells.js";
import { Count, Doubts, ScanAdvice, useDeviceCount } from "./fleet/counts.js";
import { Device } from "./fleet/device.js";
import { fieldsOf } from "./fleet/json.js";
import { typedLabel } from "./fleet/labels.js";
import { TableNotice, useOwningTable } from "./fleet/owning-table.js";
import { mayRead, readablePrefixes } from "./fleet/rights.js";
import { PAGE_ITEMS, Scanned, useNameSearch, useScan } from "./fleet/scan.js";
import { ScopedPage } from "./fleet/scope.js";
import { peek } from "./fleet/stored.js";

const EXAMPLES = ["reported/firmware < 1.2", "labels/site = oslo", "reported/mode != desired/mode"];
const SILENCES = [
  { value: "", label: "any time" },
  { value: "300000", label: "over 5 min ago" },
  { value: "3600000", label: "over 1 h ago" },
  { value: "86400000", label: "over 1 d ago" },
  { value: "604800000", label: "over 7 d ago" },
];
const CONNECTIONS = [
  { value: "", label: "any" },
  { value: "state=connected", label: "connected" },
  { value: "state=disconnected", label: "disconnected" },
  { value: "state=unknown", label: "unknown" },
  { value: "rejected=true", label: "last request rejected" },
];
const DELETED_ROWS = [
  { value: "", label: "left out" },
  { value: "include", label: "included" },
  { value: "only", label: "only those" },
];
// The cluster lists devices in no useful order. To sort them, all are read, and so many of the first are kept.
const SORTED_MAX = 1000;
const SORTED_A_PAGE = 1000;
const DELETED_ROWS_ENUM = { include: "DELETED_ROWS_INCLUDE", only: "DELETED_ROWS_ONLY" };

/**
 * A filter has the parameters of the address: `prefix`, `where` (a condition a line), `silent`, `connection`,
 * `differs`, `problems` and `deleted`.
 */
const conditionsOf = (filter) => filter.where.split("\n").filter((line) => line.trim());

const isOnlyByName = (filter) =>
  conditionsOf(filter).length === 0 &&
  !(filter.silent || filter.connection || filter.differs || filter.problems || filter.deleted);

function Search({ filter, onSearch, children }) {
  const [draft, setDraft] = useState(filter);
  useLayoutEffect(() => setDraft(filter), [JSON.stringify(filter)]);
  const search = (changes) => {
    const where = conditionsOf(draft)
      .map((line) => typedLabel(line) ?? line)
      .join("\n");
    const changed = { ...draft, ...changes, where };
    setDraft(changed);
    onSearch(changed);
  };
  // There is always an empty input for one more condition.
  const lines = draft.where.split("\n");
  if (lines.at(-1) !== "") lines.push("");
  const condition = (line, index) =>
    html`<${Field} label=${index === 0 ? "Condition" : `Condition ${index + 1}`} grow mono value=${line}
      placeholder=${EXAMPLES[index % EXAMPLES.length]}
      onInput=${(text) => setDraft({ ...draft, where: lines.with(index, text).join("\n").replace(/\n+$/, "") })} />`;
  return html`<${Card}><${Form} onSubmit=${search}>
    <div class="toolbar">
      <${Field} label="Name, or its beginning" grow value=${draft.prefix}
        onInput=${(prefix) => setDraft({ ...draft, prefix })} />
      <${Button} type="submit" kind="primary" icon="search">Search<//>
    </div>
    <div class="toolbar">
      ${lines.map(condition)}
      <${Select} label="Last contact" value=${draft.silent} options=${SILENCES} onChange=${(silent) => search({ silent })} />
      <${Select} label="Connection" value=${draft.connection} options=${CONNECTIONS}
        onChange=${(connection) => search({ connection })} />
      <${Select} label="Deleted rows" value=${draft.deleted} options=${DELETED_ROWS}
        onChange=${(deleted) => search({ deleted })} />
      <${Checkbox} label="Not in sync" checked=${Boolean(draft.differs)}
        onChange=${(isOn) => search({ differs: isOn ? "yes" : "" })} />
      <${Checkbox} label="Default problems" checked=${Boolean(draft.problems)}
        onChange=${(isOn) => search({ problems: isOn ? "yes" : "" })} />
      ${children}
    </div>
  <//><//>`;
}

function Delta({ found }) {
  const paths = [...fieldsOf(found.delta).keys()].map((pointer) => pointer.slice(1));
  if (paths.length === 0) return html`<${Agreement} found=${found} />`;
  return html`<${Badge} tone="warn">differs<//> <${Text} mono max=${60} value=${paths.join(", ")} />
    <${RefusedRow} found=${found} />`;
}

/** People read out the end of a serial number, or type a MAC address in the other case. No index knows these. */
function Similar({ namespace, text }) {
  const sought = text.trim().toLowerCase();
  // The key of the namespace's schema is not UTF-8, and no device.
  const scan = useNameSearch(
    namespace,
    "",
    (name) => name.isWellFormed() && name.toLowerCase().includes(sought),
    sought,
  );
  const link = ({ key }) => html`<${DeviceLink} namespace=${namespace} device=${textOf(key)} />`;
  const columns = [{ title: "Similar names", cell: link }];
  return html`<${Scanned} scan=${scan} summary=${format.plural(scan.items.length, "match", "matches")}
    empty=${html`<${Empty} icon="search" title="No name contains this" />`}>
    <${Table} label="Similar names" columns=${columns} rows=${scan.items} pageRows=${Infinity} />
  <//>`;
}

/** Turns the search for a name such as site=oslo, which no device has, into one for that label. */
function ByLabel({ filter }) {
  const where = [...conditionsOf(filter), typedLabel(filter.prefix)].join("\n");
  useLayoutEffect(() => setParams({ prefix: null, where }), []);
  return null;
}

function Nothing({ namespace, filter, onSimilar }) {
  const isOwned = Boolean(useOwningTable(namespace));
  if (typedLabel(filter.prefix)) return html`<${ByLabel} filter=${filter} />`;
  if (!isOnlyByName(filter)) {
    const hasLabel = conditionsOf(filter).some((line) => /^"?labels\//.test(line));
    return html`<${Empty} icon="search" title="No device matches">
      ${hasLabel && "For a setting or a reported value, begin with desired/ or reported/ in place of labels/."}
    <//>`;
  }
  if (filter.prefix) {
    return html`<${Empty} icon="search" title="No name begins with this">
      <${Button} icon="search" onClick=${onSimilar}>Search inside names, in any case<//>
    <//>`;
  }
  if (isOwned) return html`<${Empty} icon="devices" title="No devices yet">Each row becomes one.<//>`;
  return html`<${Empty} icon="devices" title="No devices yet">
    <p>A device appears when it first syncs, or gets a setting.</p>
    <${Command} words="device set lamp-17 brightness=80 -n ${format.shellWord(namespace)}" />
  <//>`;
}

const columnsOf = (namespace, rows) =>
  [
    {
      title: "Device",
      cell: (row) => html`<${DeviceLink} namespace=${namespace} device=${row.device} />`,
      sort: (row) => row.device,
    },
    { title: "Settings", cell: (row) => html`<${Delta} found=${row} />` },
    {
      title: "Last contact",
      cell: (row) => html`<${Heard} ms=${row.heardMs} />`,
      sort: (row) => format.number(row.heardMs),
    },
    rows.some((row) => row.connection) && {
      title: "Connection",
      cell: (row) => html`<${Connection} connection=${row.connection} />`,
    },
    { title: "Labels", wide: true, cell: (row) => html`<${Labels} json=${row.labels?.json} />` },
  ].filter(Boolean);

function Found({ namespace, filter, selection, order, onSimilar }) {
  const sortColumn = columnsOf(namespace, []).find((column) => column.sort && column.title === order.title);
  const load = async (page, signal) => {
    const limit = sortColumn ? SORTED_A_PAGE : PAGE_ITEMS;
    const answer = await call("Devices/Find", { namespace, selection, page, limit }, { signal });
    return { ...answer, items: answer.documents ?? [] };
  };
  // In a hashed namespace the search may reach the device with exactly this name last.
  const exactly = async (signal) => {
    if (!(await peek(namespace, filter.prefix, signal, { keysOnly: true })).item) return undefined;
    return (await call("Devices/Get", { namespace, device: filter.prefix }, { signal })).document;
  };
  const isAll = isOnlyByName(filter) && !filter.prefix;
  const total = useDeviceCount(namespace, isAll);
  const asFound = {
    isLive: isAll,
    first: isOnlyByName(filter) && filter.prefix && exactly,
    idOf: (row) => row.device,
  };
  const keep = (rows) => sorted(rows, sortColumn, order.isDescending).slice(0, SORTED_MAX);
  const inOrder = { wanted: Infinity, patienceMs: Infinity, keep };
  const scan = useScan(load, [namespace, selection, order], sortColumn ? inOrder : asFound);
  const setOrder = ({ title, isDescending }) => setParams({ sort: title, descending: isDescending ? "yes" : null });
  const devices = format.plural(sortColumn ? scan.found : scan.items.length, "device");
  const summary = scan.found > scan.items.length ? `The first ${format.count(SORTED_MAX)} of ${devices}` : devices;
  const unsorted = html`<div class="padded"><${Notice} tone="warn" title="The order is not final">
    Only ${devices} have been read so far.
  <//></div>`;
  return html`<${Card} flush>
    <${Doubts} namespace=${namespace} scan=${scan} />
    <${ScanAdvice} scans=${scan.scans} />
    <${Scanned} scan=${scan} summary=${summary} total=${isAll && total}
      empty=${html`<${Nothing} namespace=${namespace} filter=${filter} onSimilar=${onSimilar} />`}>
      ${sortColumn && !scan.isComplete && unsorted}
      <${Table} label="Devices" columns=${columnsOf(namespace, scan.items)} rows=${scan.items}
        rowKey=${(row) => row.device} ordering=${[order, setOrder]} pageRows=${sortColumn ? PAGE_ITEMS : Infinity} />
    <//>
  <//>`;
}

function Fleet({ namespace, filter, order }) {
  const [widened, setWidened] = useState();
  const [searches, setSearches] = useState(0);
  const [isCounting, setCounting] = useState(false);
  const selection = {
    prefix: filter.prefix,
    where: conditionsOf(filter).concat(filter.connection ? `connection/${filter.connection}` : []),
    differs: Boolean(filter.differs),
    defaultProblems: Boolean(filter.problems),
    deletedRows: DELETED_ROWS_ENUM[filter.deleted],
    silentMs: filter.silent || "0",
  };
  const search = (changed) => {
    setParams({ namespace, ...changed });
    setSearches(searches + 1);
  };
  const results = href("devices", { ...filter, searches });
  const { identity } = useSession();
  // The node would refuse a search outside the user's prefixes, though the text may be part of a name within them.
  const isOutside =
    isOnlyByName(filter) &&
    readablePrefixes(identity, namespace).length > 0 &&
    !mayRead(identity, namespace, filter.prefix);
  const list = () => {
    if (isOutside && typedLabel(filter.prefix)) return html`<${ByLabel} filter=${filter} />`;
    if (isOutside || widened === results) {
      return html`<${Card} key=${results} flush><${Similar} namespace=${namespace} text=${filter.prefix} /><//>`;
    }
    return html`<${Found} key=${results} namespace=${namespace} filter=${filter} selection=${selection} order=${order}
      onSimilar=${() => setWidened(results)} />`;
  };
  return html`
    <${TableNotice} namespace=${namespace} />
    <${Search} filter=${filter} onSearch=${search}>
      <${Button} icon=${isCounting ? "up" : "down"} aria-expanded=${isCounting}
        onClick=${() => setCounting(!isCounting)}>Counts<//>
    <//>
    ${isCounting && html`<${Count} namespace=${namespace} selection=${selection} />`}
    ${list()}
  `;
}

export function DevicesPage({ params }) {
  if (params.device) {
    const { namespace = "default", device } = params;
    return html`<${Device} key=${href("devices", params)} namespace=${namespace} device=${device} />`;
  }
  const empty = html`<${Empty} icon="devices" title="No namespace for devices">
    <p>Devices need a namespace that never evicts, and you need permission to read it.</p>
    <${Command} words="namespace create fleet --hashed --noevict" />
  <//>`;
  const fleet = ({ namespace, prefix }) => {
    const { where = "", differs = "", problems = "", silent = "", connection = "", deleted = "" } = params;
    const filter = { prefix, where, differs, problems, silent, connection, deleted };
    const order = { title: params.sort, isDescending: Boolean(params.descending) };
    return html`<${Fleet} key=${namespace} namespace=${namespace} filter=${filter} order=${order} />`;
  };
  const fits = (namespace) => namespace.eviction === "EVICTION_NOEVICT";
  return html`<${ScopedPage} page="devices" title="Devices" params=${params} usual="fleet" fits=${fits}
    description="What each device should have, and what it has reported." empty=${empty}>${fleet}<//>`;
}
