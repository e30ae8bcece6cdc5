// The page "Users": users, roles and API tokens for administrators, and for everybody their own permissions.

import {
  Badge,
  Card,
  Command,
  Empty,
  Field,
  format,
  href,
  html,
  Loaded,
  Loading,
  Notice,
  Page,
  Table,
  Tabs,
  Text,
  Time,
  textOf,
  useCall,
  useNow,
  useSession,
  useState,
  useStatus,
} from "../kit.js";
import { administers } from "./fleet/rights.js";

const ACCESS_MS = 30_000;
const FILTER_ABOVE = 10;

const text = (value) => (value ? html`<${Text} value=${value} />` : "–");

function rightsOf({ rights = [] }) {
  const line = ({ permission, namespace, prefix }) => html`<p>
    <b>${format.words(permission, "PERMISSION")}</b> in ${namespace === "*" ? "all namespaces" : namespace}
    ${prefix && html`, on keys that begin with <${Text} mono value=${textOf(prefix)} />`}
  </p>`;
  return rights.length > 0 ? rights.map(line) : html`<span class="absent">no permissions</span>`;
}

function Expiry({ expiresMs }) {
  const now = useNow();
  if (!expiresMs) return "never";
  return expiresMs < now ? html`<${Badge} tone="warn">expired<//>` : html`<${Time} ms=${expiresMs} />`;
}

const byName = (title) => ({ title, cell: (row) => text(row.name), sort: (row) => row.name });

const VIEWS = [
  {
    name: "users",
    label: "Users",
    command: "user create ana",
    columns: [byName("User"), { title: "Roles", wide: true, cell: (user) => text(user.roles?.join(", ")) }],
  },
  {
    name: "roles",
    label: "Roles",
    command: "role create support",
    columns: [byName("Role"), { title: "Permissions", wide: true, cell: (role) => rightsOf(role) }],
  },
  {
    name: "tokens",
    label: "Tokens",
    command: "token create ana",
    columns: [
      { title: "Id", cell: (token) => html`<${Text} mono value=${token.id} />` },
      { title: "User", cell: (token) => text(token.user), sort: (token) => token.user },
      { title: "Device", cell: (token) => (token.signs ? "those that its key signs" : text(token.device)) },
      { title: "Description", wide: true, cell: (token) => text(token.description) },
      {
        title: "Created",
        cell: (token) => html`<${Time} ms=${token.createdMs} />`,
        sort: (token) => Number(token.createdMs),
      },
      { title: "Expires", cell: (token) => html`<${Expiry} expiresMs=${token.expiresMs} />` },
    ],
  },
  {
    name: "revocations",
    label: "Revocations",
    columns: [
      { ...byName("Name"), cell: (row) => (row.name ? text(row.name) : html`<span class="absent">no name</span>`) },
      { title: "Key", wide: true, cell: (row) => html`<${Text} mono value=${row.key} />` },
      { title: "Revoked", cell: (row) => html`<${Time} ms=${row.revokedMs} />` },
    ],
  },
];

const mentions = (row, sought) =>
  [row.name, row.id, row.user, row.device, row.description, row.key, ...(row.roles ?? [])].some((field) =>
    field?.toLowerCase().includes(sought),
  );

function Listing({ view: { name, label, columns, command }, canChange }) {
  const query = useCall(`Access/List${label}`, {}, { everyMs: ACCESS_MS });
  const [filter, setFilter] = useState("");
  const table = ({ [name]: all = [] }) => {
    if (all.length === 0) {
      return html`<${Empty} icon="users" title="No ${name}">${canChange && command && html`<${Command} words=${command} />`}<//>`;
    }
    const rows = all.filter((row) => mentions(row, filter.trim().toLowerCase()));
    return html`
      ${
        (all.length > FILTER_ABOVE || filter) &&
        html`<div class="padded"><${Field} label="Filter" hideLabel placeholder="Filter" value=${filter} onInput=${setFilter} /></div>`
      }
      <${Table} label=${label} columns=${columns} rows=${rows} empty=${html`<${Empty} icon="search" title="Nothing matches" />`} />
    `;
  };
  return html`<${Card} flush><${Loaded} query=${query}>${table}<//><//>`;
}

export function UsersPage({ params }) {
  const { identity } = useSession();
  const status = useStatus().data;
  if (!identity) return html`<${Page} title="Users"><${Loading} /><//>`;
  if (!administers(identity, "*")) {
    return html`<${Page} title="Users" description="Only administrators see the other users.">
      <${Card} title="Your permissions" description=${text(identity.user)}>${rightsOf(identity)}<//>
    <//>`;
  }
  // Every change of permissions needs the placement group.
  const canChange = Boolean(status) && !status.placementProblem;
  const view = VIEWS.find((each) => each.name === params.view) ?? VIEWS[0];
  const tabs = VIEWS.map(({ name, label }) => ({
    label,
    href: href("users", { view: name }),
    isCurrent: name === view.name,
  }));
  return html`<${Page} title="Users" description="Who may do what. The command line changes it.">
    ${
      !identity.enabled &&
      html`<${Notice} tone="warn" title="Access control is off">
        Anyone who can reach a node may do everything. ${canChange && html`<code>holdfast auth enable</code> turns it on.`}
      <//>`
    }
    <${Tabs} label="Users, roles and tokens" items=${tabs} />
    <${Listing} key=${view.name} view=${view} canChange=${canChange} />
  <//>`;
}
