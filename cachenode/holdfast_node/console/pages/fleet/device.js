// The page of one device.
import {
  Badge,
  Button,
  Card,
  Choice,
  call,
  Empty,
  Facts,
  format,
  href,
  html,
  Loaded,
  Notice,
  Page,
  Text,
  Time,
  useSession,
  useState,
  useStatus,
} from "../../kit.js";
import {
  Agreement,
  Connection,
  commandFor,
  Heard,
  Labels,
  Path,
  REMOVED,
  UNCONFIRMED,
  UNKNOWN,
  unconfirmedOf,
  Value,
} from "./cells.js";
import { Fields } from "./fields.js";
import { CommandsBelow, HistoryCard } from "./history.js";
import { fieldsOf } from "./json.js";
import { MirrorNotice, useMirror } from "./mirror.js";
import { TableNotice, useOwningTable } from "./owning-table.js";
import { mayWrite } from "./rights.js";
import { listHref } from "./scope.js";
import { ResetDialog, SettingDialog } from "./setting.js";
import { useChanges, useStored } from "./stored.js";

const SECTIONS = [
  { value: "", label: "All" },
  { value: "desired", label: "Desired" },
  { value: "reported", label: "Reported" },
  { value: "labels", label: "Labels" },
];
const HISTORY_COLUMNS = [
  {
    title: "Field",
    cell: (row) => html`<${Path} pointer=${row.path} /> <span class="muted small">${row.section}</span>`,
  },
  {
    title: "From",
    cell: (row) => html`<${Value} json=${row.previous} absent=${row.previous ? "not set" : "not known"} />`,
  },
  { title: "To", cell: (row) => html`<${Value} json=${row.value} absent="removed" />` },
];

function History({ namespace, device, found, ownChanges }) {
  const [section, setSection] = useState("");
  const version = (section ? [section] : ["desired", "reported", "labels"])
    .map((name) => found?.[name]?.revision)
    .join();
  const query = useChanges("Devices/History", { namespace, device, section }, version, ownChanges);
  // A device that was deleted still has a history. A name that was mistyped has none.
  if (!found && !section && !query.data?.changes) return null;
  const choice = html`<${Choice} label="Section" value=${section} options=${SECTIONS} onChange=${setSection} />`;
  // No argument of a program can have a NUL.
  const hasCommands = found && !device.includes("\0");
  const commands = [
    ["Show the device", commandFor("device show", device, namespace)],
    ["List its changes", commandFor("device history", device, namespace)],
  ];
  return html`
    <div class="values"><${HistoryCard} namespace=${namespace} query=${query} columns=${HISTORY_COLUMNS}
      timeOf=${(row) => row.timeMs} actions=${choice} /></div>
    ${hasCommands && html`<${CommandsBelow} history=${query} items=${commands} />`}
  `;
}

const EXPLANATIONS = {
  [REMOVED]: (paths) => html`The device still reports ${paths}, which it should no longer have.`,
  [UNCONFIRMED]: (paths) => html`The device has not confirmed ${paths}. It went down during a soak time, or may still
    run a value that a rollout or its undo has deleted: in that case, set a value.`,
  [UNKNOWN]: (paths) => html`The report of ${paths} came from a backup, a mirror or an import. What the device runs is
    unknown until it reports again.`,
};
const PATHS_SHOWN = 5;

/** One notice for each kind, because after a restore every setting is unknown. */
function UnconfirmedNotices({ found }) {
  const notice = ([kind, fields]) => {
    const shown = fields.slice(0, PATHS_SHOWN);
    const paths = shown.map(([pointer], index) => html`${index > 0 && ", "}<${Path} pointer=${pointer} />`);
    if (fields.length > shown.length) paths.push(` and ${fields.length - shown.length} more`);
    return html`<${Notice} tone=${kind === UNKNOWN ? undefined : "warn"}>${EXPLANATIONS[kind](paths)}<//>`;
  };
  return [...Map.groupBy(unconfirmedOf(found), ([, kind]) => kind)].map(notice);
}

function Summary({ found, isBehind }) {
  const { state, sinceMs, rejection, rejectionMs } = found.connection ?? {};
  const since = sinceMs && html` <${Time} ms=${sinceMs} />`;
  const facts = [
    ["Connection", html`<${Connection} connection=${{ state }} />${since}`],
    ["Last contact", html`<${Heard} ms=${found.heardMs} />`],
    ["Created", html`<${Time} ms=${found.createdMs} />`],
    ["Version", `${format.count(found.version)}${isBehind ? ", written again since" : ""}`],
    ["Labels", html`<${Labels} json=${found.labels?.json} />`],
  ];
  const title = found.connection?.rejected ? "Its last request was rejected" : "An earlier request was rejected";
  return html`
    ${
      rejection &&
      html`<${Notice} tone=${found.connection.rejected ? "warn" : undefined} title=${title}>
        <${Time} ms=${rejectionMs} />: <${Text} value=${rejection} max=${200} />
      <//>`
    }
    ${
      found.refusedRow &&
      html`<${Notice} tone="warn" title="Its latest row was refused">
        <${Text} value=${found.refusedRow} max=${200} />. The device keeps its earlier settings until you correct the row.
      <//>`
    }
    <${UnconfirmedNotices} found=${found} />
    ${found.unfetched && html`<${Notice}>A rollout waits for this device to fetch its settings.<//>`}
    <${Card}><${Facts} items=${facts} /><//>
  `;
}

function Missing({ namespace, device }) {
  return html`<${Card}><${Empty} icon="search" title="There is no such device">
    <${Button} href=${href("devices", { namespace, prefix: device })}>Search for similar names<//>
  <//><//>`;
}

/** A bridge can end, and a group can change a default that does not apply, without a write to the document. */
const changesWithoutKey = ({ document }) => document?.connection || document?.defaults?.some((each) => !each.applies);

/** The next dialog may open before the page has read the user's own change, and must not conflict with it. */
const newerOf = (read, written) =>
  read && written?.createdMs === read.createdMs && written.version > read.version ? written : read;

export function Device({ namespace, device }) {
  const { identity } = useSession();
  // The document is stored under the device's name. A device's own credential may not look at that key, so it never
  // gets as far as Get, which would count as its fetch.
  const load = (signal) => call("Devices/Get", { namespace, device }, { signal });
  const query = useStored(namespace, device, load, changesWithoutKey);
  const [editing, setEditing] = useState(null);
  const [ownChanges, setOwnChanges] = useState(0);
  const [written, setWritten] = useState();
  const changed = (document) => {
    if (document) setWritten(document);
    query.refresh();
    setOwnChanges((count) => count + 1);
  };
  const found = newerOf(query.data?.content?.document, written);
  const mirror = useMirror(namespace);
  const table = useOwningTable(namespace);
  // Until the status has come, a mirror or a table may turn out to forbid changes.
  const isKnown = Boolean(useStatus().data && identity);
  const isWritable = isKnown && mayWrite(identity, namespace, device) && !mirror && !table;
  const differing = fieldsOf(found?.delta).size;
  const badge = differing
    ? html`<${Badge} tone="warn">${format.plural(differing, "setting differs", "settings differ")}<//>`
    : html`<${Agreement} found=${found} />`;
  const content = () => html`
    ${!found && html`<${Missing} namespace=${namespace} device=${device} />`}
    ${found && html`<${Summary} found=${found} isBehind=${query.data.isBehind} />`}
    ${found && html`<${Fields} namespace=${namespace} found=${found} edit=${isWritable && setEditing} />`}
    <${History} namespace=${namespace} device=${device} found=${found} ownChanges=${ownChanges} />
  `;
  return html`<${Page} title=${html`<${Text} value=${device} max=${768} />`} badge=${found && !query.isOld && badge}
    description=${html`Device in <${Text} value=${namespace} />`}
    parent=${{ label: "Devices", href: listHref("devices", namespace) }}>
    <${TableNotice} namespace=${namespace} />
    <${MirrorNotice} namespace=${namespace} query=${query} />
    <${Loaded} query=${query}>${content}<//>
    ${
      editing &&
      html`<${editing.isReset ? ResetDialog : SettingDialog} namespace=${namespace} device=${device} found=${found} ...${editing}
        isOld=${query.isOld} onChanged=${changed} onClose=${() => setEditing(null)} />`
    }
  <//>`;
}
