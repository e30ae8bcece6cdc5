// The page of one group: its values, the changes that are being tried, and its members.
import {
  Badge,
  Button,
  Card,
  ChangeButton,
  Commands,
  call,
  Empty,
  format,
  href,
  html,
  Loaded,
  Message,
  Page,
  Stat,
  Stats,
  Table,
  Text,
  usePoll,
  useState,
} from "../../kit.js";
import { commandFor, DeviceLink, Labels, Path, RolloutName, Value } from "./cells.js";
import { DeleteDialog, GroupDialog, readGroup } from "./group-changes.js";
import { fieldsOf } from "./json.js";
import { labelCondition } from "./labels.js";
import { MirrorNotice, useMirror } from "./mirror.js";
import { PAGE_ITEMS, Scanned, useScan } from "./scan.js";
import { listHref } from "./scope.js";

// Nobody has asked for the page's searches, and they may examine the whole fleet. So they pause after this time.
const UNASKED_SEARCH_MS = 1000;
const FIELD_COLUMN = { title: "Field", cell: ([pointer]) => html`<${Path} pointer=${pointer} />` };

export function Selection({ selection: { prefix, labels } = {} }) {
  if (!prefix && !labels) return "all devices";
  return html`
    ${prefix && html`<span>names that begin with <${Text} mono value=${prefix} /></span> `}
    ${labels && html`<${Labels} json=${JSON.stringify(labels)} />`}
  `;
}

export function Candidate({ namespace, candidate: { rollout, aborted } }) {
  return html`<${RolloutName} namespace=${namespace} name=${rollout} />
    ${aborted && html` <${Badge} tone="bad">aborted<//>`}`;
}

/** The address of the page "Devices" with the group's selection. */
function membersHref(namespace, { prefix, labels = {} } = {}, problems = "") {
  const condition = ([name, value]) => labelCondition(name, value);
  return href("devices", { namespace, prefix, where: Object.entries(labels).map(condition).join("\n"), problems });
}

function Members({ namespace, selection }) {
  const load = async (page, signal) => {
    const answer = await call("Devices/Count", { namespace, selection, paged: true, page }, { signal });
    return { items: [answer], next: answer.next };
  };
  const scan = useScan(load, [namespace, selection], { wanted: Infinity, patienceMs: UNASKED_SEARCH_MS });
  const total = format.count(format.sum(scan.items, (part) => part.total));
  const figure = scan.isComplete ? total : `${total} or more`;
  const [act, action] = scan.isComplete ? [scan.restart, "Count again"] : [scan.more, "Count on"];
  const hint = scan.error
    ? html`<${Message} value=${scan.error.message} />`
    : html`<a class="in-text" href=${membersHref(namespace, selection)}>Show the members</a>${" · "}
      <button type="button" class="link" onClick=${act}>${action}</button>`;
  const label = scan.at ? `Members at ${format.clock(scan.at)}` : "Members";
  return html`<${Stat} label=${label} value=${scan.items.length > 0 ? figure : "…"} hint=${hint} />`;
}

function Values({ group }) {
  const columns = [FIELD_COLUMN, { title: "Value", wide: true, cell: ([, json]) => html`<${Value} json=${json} />` }];
  const empty = html`<${Empty} title="No values yet">It gets them when a candidate has passed its last stage.<//>`;
  return html`<${Card} title="Values" description="A member has them unless it has its own, or a higher group's." flush>
    <div class="values"><${Table} label="Values" columns=${columns} rows=${[...fieldsOf(group.values)].sort()}
      rowKey=${([pointer]) => pointer} empty=${empty} /></div>
  <//>`;
}

function Candidates({ namespace, candidates }) {
  const line = ([pointer, json]) =>
    html`<p><${Path} pointer=${pointer} /> = <${Value} json=${json} absent="removed" /></p>`;
  const columns = [
    { title: "Candidate", cell: (row) => html`<${Candidate} namespace=${namespace} candidate=${row} />` },
    { title: "Change", wide: true, cell: (row) => [...fieldsOf(row.patch)].map(line) },
  ];
  const description = "Changes that only some members have. Those that fetched an aborted one keep it until its undo.";
  return html`<${Card} title="Candidates" description=${description} flush>
    <div class="values"><${Table} label="Candidates" columns=${columns} rows=${candidates} /></div>
  <//>`;
}

function Problems({ namespace, group: { name, selection } }) {
  const problemsOf = (found) => found.defaults?.filter((each) => each.problem && each.group === name) ?? [];
  const load = async (page, signal) => {
    const troubled = { ...selection, defaultProblems: true };
    const request = { namespace, selection: troubled, withFields: true, page, limit: PAGE_ITEMS };
    const { documents = [], next } = await call("Devices/Find", request, { signal });
    return { items: documents.filter((found) => problemsOf(found).length > 0), next };
  };
  const scan = useScan(load, [namespace, selection], { patienceMs: UNASKED_SEARCH_MS });
  const line = ([problem, defaults]) => html`<p>
    <${Text} mono max=${60} value=${defaults.map(({ path }) => path.slice(1)).join(", ")} />: <${Message} value=${problem} />
  </p>`;
  const why = (found) => [...Map.groupBy(problemsOf(found), (each) => each.problem)].map(line);
  const columns = [
    { title: "Device", cell: (row) => html`<${DeviceLink} namespace=${namespace} device=${row.device} />` },
    { title: "Why", wide: true, cell: why },
  ];
  const search = html`<a href=${membersHref(namespace, selection, "yes")}>Search among them</a>`;
  return html`<${Card} title="Members with default problems" actions=${scan.items.length > 0 && search} flush>
    <${Scanned} scan=${scan} summary=${format.plural(scan.items.length, "device")}
      empty=${html`<p class="table-footer muted">No member had a problem with these values at its last write.</p>`}>
      <${Table} label="Default problems" columns=${columns} rows=${scan.items} rowKey=${(row) => row.device}
        pageRows=${Infinity} />
    <//>
  <//>`;
}

function Missing({ namespace }) {
  return html`<${Card}><${Empty} icon="search" title="There is no such group">
    <p>If it was deleted, undoing the rollout of that deletion brings it back.</p>
    <${Button} href=${href("groups", { namespace })}>All groups<//>
  <//><//>`;
}

function Content({ namespace, group }) {
  const commands = [["Show the group", commandFor("group show", group.name, namespace)]];
  return html`
    <${Stats}>
      <${Members} namespace=${namespace} selection=${group.selection} />
      <${Stat} label="Priority" value=${String(group.priority ?? 0)} hint="the higher one wins a field" />
    <//>
    <${Values} group=${group} />
    ${group.candidates && html`<${Candidates} namespace=${namespace} candidates=${group.candidates} />`}
    <${Problems} key=${group.values} namespace=${namespace} group=${group} />
    <${Commands} items=${commands} />
  `;
}

export function Group({ namespace, name }) {
  const query = usePoll(async (signal) => ({ group: await readGroup(namespace, name, signal) }), [namespace, name]);
  const [editing, setEditing] = useState(null);
  const group = query.data?.group;
  const isWritable = !useMirror(namespace) && group;
  const actions = html`
    <${ChangeButton} icon="edit" onClick=${() => setEditing({ dialog: GroupDialog, group })}>Change<//>
    <${ChangeButton} icon="trash" onClick=${() => setEditing({ dialog: DeleteDialog, group })}>Delete<//>
  `;
  const description = html`Group in <${Text} value=${namespace} />
    ${group && html`, for <${Selection} selection=${group.selection} />`}`;
  return html`<${Page} title=${html`<${Text} value=${name} />`} description=${description}
    parent=${{ label: "Groups", href: listHref("groups", namespace) }} actions=${isWritable && actions}>
    <${MirrorNotice} namespace=${namespace} />
    <${Loaded} query=${query}>${() => html`<${group ? Content : Missing} namespace=${namespace} group=${group} />`}<//>
    ${
      editing &&
      html`<${editing.dialog} namespace=${namespace} group=${editing.group} onChanged=${query.refresh}
        onClose=${() => setEditing(null)} />`
    }
  <//>`;
}
