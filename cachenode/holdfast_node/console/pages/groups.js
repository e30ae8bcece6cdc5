// The page "Groups": those of one namespace. With the parameter `name` it shows one.
import {
  Card,
  ChangeButton,
  Command,
  Empty,
  Field,
  format,
  href,
  html,
  Loaded,
  setParams,
  Table,
  Text,
  useMemo,
  useSession,
  useState,
} from "../kit.js";
import { Candidate, Group, Selection } from "./fleet/group.js";
import { GroupDialog } from "./fleet/group-changes.js";
import { fieldsOf } from "./fleet/json.js";
import { useMirror } from "./fleet/mirror.js";
import { administers } from "./fleet/rights.js";
import { useList } from "./fleet/scan.js";
import { ScopedPage } from "./fleet/scope.js";

const GROUP_PAUSE_MS = 15;

/** Adds what the table sorts and searches by, so that it is computed once for each answer. */
function rowOf(group) {
  const { prefix = "", labels = {} } = group.selection ?? {};
  const words = [group.name, prefix, ...Object.entries(labels).map((label) => label.join("="))];
  return { ...group, count: fieldsOf(group.values).size, text: words.join("\n").toLowerCase() };
}

function columnsOf(namespace) {
  const candidates = (row) =>
    row.candidates?.map((each) => html`<p><${Candidate} namespace=${namespace} candidate=${each} /></p>`) ??
    html`<span class="absent">none</span>`;
  return [
    {
      title: "Group",
      cell: ({ name }) => html`<a href=${href("groups", { namespace, name })}><${Text} value=${name} /></a>`,
      sort: (row) => row.name,
    },
    { title: "Selection", wide: true, cell: (row) => html`<${Selection} selection=${row.selection} />` },
    { title: "Priority", numeric: true, cell: (row) => String(row.priority ?? 0), sort: (row) => row.priority ?? 0 },
    { title: "Values", numeric: true, cell: (row) => format.count(row.count), sort: (row) => row.count },
    { title: "Candidates", cell: candidates, sort: (row) => -(row.candidates?.length ?? 0) },
  ];
}

function Groups({ namespace, search }) {
  const query = useList("Groups/List", { namespace }, "groups", GROUP_PAUSE_MS);
  const all = useMemo(() => (query.data?.groups ?? []).map(rowOf), [query.data]);
  const [isAdding, setAdding] = useState(false);
  const mirror = useMirror(namespace);
  const sought = search.trim().toLowerCase();
  const none = html`<${Empty} icon="groups" title="No groups">
    <p>A group gives its members the settings for which they have no value of their own.</p>
    <${Command} words="group apply groups.json --dry-run -n ${format.shellWord(namespace)}" />
  <//>`;
  const empty = all.length > 0 ? html`<${Empty} icon="search" title="No group matches" />` : none;
  const table = () => html`
    <div class="padded"><div class="toolbar">
      <${Field} label="Name, prefix or label" grow value=${search}
        onInput=${(text) => setParams({ namespace, search: text })} />
      ${!mirror && html`<${ChangeButton} icon="edit" onClick=${() => setAdding(true)}>Add a group<//>`}
    </div></div>
    <${Table} label="Groups" columns=${columnsOf(namespace)} rows=${all.filter((row) => row.text.includes(sought))}
      rowKey=${(row) => row.name} empty=${empty} />
  `;
  return html`<${Card} flush>
    <${Loaded} query=${query}>${table}<//>
    ${isAdding && html`<${GroupDialog} namespace=${namespace} onChanged=${query.refresh} onClose=${() => setAdding(false)} />`}
  <//>`;
}

export function GroupsPage({ params }) {
  const { identity } = useSession();
  if (params.name) {
    const { namespace = "default", name } = params;
    return html`<${Group} key=${href("groups", { namespace, name })} namespace=${namespace} name=${name} />`;
  }
  const empty = html`<${Empty} icon="groups" title="No namespace for groups">
    <p>Groups need a namespace that never evicts, and you need the admin permission on it.</p>
  <//>`;
  const fits = (namespace) => namespace.eviction === "EVICTION_NOEVICT" && administers(identity, namespace.name);
  const groups = ({ namespace }) =>
    html`<${Groups} key=${namespace} namespace=${namespace} search=${params.search ?? ""} />`;
  return html`<${ScopedPage} page="groups" title="Groups" params=${params} usual="fleet" fits=${fits}
    description="Default settings for the devices that a prefix and labels select." empty=${empty}>${groups}<//>`;
}
