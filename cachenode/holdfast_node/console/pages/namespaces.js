// The page "Namespaces": all of them with their size and rates, or one.
import { Card, Empty, Field, format, html, Loaded, Notice, Page, Stat, setParams, Table, useStatus } from "../kit.js";
import { figure, Gauge, namespaceLink, UNKNOWN } from "./cluster/cells.js";
import { OneNamespace } from "./cluster/namespace.js";
import { PlacementProblem, scopeRemark } from "./cluster/sections.js";
import {
  capacityOf,
  fullAt,
  jobsRemark,
  RateStats,
  rateOf,
  rateText,
  sizeOf,
  sizeText,
  totalText,
} from "./cluster/usage.js";
import { namespaceBadge } from "./overview/findings.js";

const nameOf = (row) => row.namespace.name;

function sizeGaugeOf(row) {
  const used = sizeOf(row, "bytes");
  if (used === null) return UNKNOWN;
  return html`<${Gauge} label="Size" value=${used} max=${capacityOf(row)} warnAt=${fullAt(row)}>
    ${sizeText(row, "bytes", format.bytes)}
  <//>`;
}

const rate = (title, field) =>
  figure(
    title,
    (row) => rateOf(row, field),
    (_, row) => rateText(row, field),
  );
const p99 = (title, field) => figure(title, (row) => row.rates?.[field]?.p99Ms ?? null, format.duration);

const COLUMNS = [
  { title: "Namespace", cell: (row) => namespaceLink(nameOf(row)), sort: nameOf },
  { title: "State", cell: namespaceBadge, sort: (row) => `${row.state} ${row.severity ?? ""}` },
  figure("Shards", (row) => row.namespace.shards),
  figure(
    "Keys",
    (row) => sizeOf(row, "keys"),
    (_, row) => sizeText(row, "keys", format.count),
  ),
  { ...figure("Size", (row) => sizeOf(row, "bytes")), cell: sizeGaugeOf },
  rate("Reads", "readsPerS"),
  rate("Writes", "writesPerS"),
  figure("Hit ratio", (row) => row.rates?.hitRatio ?? null, format.percent),
  p99("Read p99", "readLatency"),
  p99("Write p99", "writeLatency"),
];

function Summary({ namespaces, total }) {
  const size = (field, write) => totalText(namespaces, field, write);
  return html`<${RateStats} row=${{ rates: total }}>
    <${Stat} label="Size" value=${size("bytes", format.bytes)} hint="Keys: ${size("keys", format.count)}" />
  <//>`;
}

function list(status, filter) {
  const { namespaces = [], rates } = status;
  const rows = namespaces.filter((row) => nameOf(row).includes(filter.trim().toLowerCase()));
  const empty = namespaces.length
    ? html`<${Empty} icon="search" title="No namespace has this in its name" />`
    : html`<${Empty} icon="lock" title="You have no permission on any namespace" />`;
  return html`
    <${PlacementProblem} status=${status} what="Namespaces and their settings" isLocalCopy />
    ${rows.some((row) => row.rates?.isPartial) && html`<${Notice} tone="warn">Not all nodes have reported statistics, so the rates are incomplete.<//>`}
    ${rates && !filter && html`<${Summary} namespaces=${namespaces} total=${rates} />`}
    <${Card} flush><${Table} label="Namespaces" columns=${COLUMNS} rows=${rows} rowKey=${nameOf} empty=${empty} /><//>
    ${rates && !filter && jobsRemark(rows) && html`<p class="muted small">${jobsRemark(rows)}</p>`}
    ${
      rows.some((row) => !row.rates) &&
      html`<p class="muted small">Statistics need the role <code>monitor</code>, or permission to read all keys of a namespace.</p>`
    }
  `;
}

function AllNamespaces({ filter = "" }) {
  const search = html`<${Field} label="Filter by name" hideLabel type="search" placeholder="Filter by name" value=${filter}
    onInput=${(value) => setParams({ filter: value })} />`;
  const query = useStatus();
  const description = scopeRemark(query.data) ?? "Sets of keys, each with its own limits and permissions.";
  return html`<${Page} title="Namespaces" description=${description} actions=${search}>
    <${Loaded} query=${query}>${(status) => list(status, filter)}<//>
  <//>`;
}

export const NamespacesPage = ({ params: { name, filter } }) =>
  name ? html`<${OneNamespace} key=${name} name=${name} />` : html`<${AllNamespaces} filter=${filter} />`;
