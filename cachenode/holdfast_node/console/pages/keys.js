// The page "Keys": finds them by prefix or pattern. With the parameter `key` it shows one.
import {
  Button,
  base64Of,
  Card,
  Choice,
  Command,
  call,
  Empty,
  Field,
  Form,
  format,
  href,
  html,
  setParams,
  Table,
  Text,
  textOf,
  useLayoutEffect,
  useState,
} from "../kit.js";
import { Key } from "./fleet/key.js";
import { lifeOf, Preview, sizeOf } from "./fleet/key-cells.js";
import { PATTERN_LENGTH_MAX, parsePattern } from "./fleet/pattern.js";
import { PAGE_ITEMS, Scanned, useNameSearch, useScan } from "./fleet/scan.js";
import { ScopedPage, useKeyCount } from "./fleet/scope.js";
import { peek } from "./fleet/stored.js";

const HEAVY_PAGE_BYTES = 512 * 1024;
const ESCAPES = String.raw` Write \[ for a bracket, \\ for a backslash, and ? for a byte that is shown as \xff.`;
const WAYS = [
  { value: "prefix", label: "Beginning" },
  { value: "pattern", label: "Pattern" },
];

function useKeys(namespace, prefix) {
  const load = async (from, signal) => {
    const scan = { range: { prefix: base64Of(prefix) }, from, limit: PAGE_ITEMS };
    const { items = [], next } = (await call("Cache/Scan", { namespace, scan }, { signal })).page ?? {};
    return { items, next, isHeavy: format.sum(items, (item) => sizeOf(item.value)) > HEAVY_PAGE_BYTES };
  };
  const first = prefix && (async (signal) => (await peek(namespace, prefix, signal)).item);
  return useScan(load, [namespace, prefix], { isLive: true, first, idOf: (item) => item.key });
}

/** Without `hasValues`, the items have only their keys. */
function KeyTable({ namespace, items, hasValues }) {
  const link = (key) => html`<a href=${href("keys", { namespace, key })}><${Text} mono value=${key} /></a>`;
  const columns = [
    { title: "Key", wide: !hasValues, cell: (item) => link(textOf(item.key)) },
    hasValues && { title: "Value", wide: true, cell: (item) => html`<${Preview} base64=${item.value} />` },
    hasValues && { title: "Size", numeric: true, cell: (item) => format.bytes(sizeOf(item.value)) },
    { title: "Revision", numeric: true, cell: (item) => item.revision },
    { title: "Time to live", numeric: true, cell: lifeOf },
  ].filter(Boolean);
  return html`<${Table} label="Keys" columns=${columns} rows=${items} rowKey=${(item) => item.key} pageRows=${Infinity} />`;
}

function Matching({ namespace, pattern }) {
  const { start, matches } = parsePattern(pattern);
  const scan = useNameSearch(namespace, start, matches, pattern);
  const total = useKeyCount(namespace);
  const empty = html`<${Empty} icon="search" title="No key matches">
    A pattern must match the whole key, and case counts. The search is complete.
    ${/[[\\]/.test(pattern) && ESCAPES}
  <//>`;
  const summary = format.plural(scan.items.length, "match", "matches");
  return html`<${Card} flush><${Scanned} scan=${scan} summary=${summary} total=${!start && total} empty=${empty}>
    <${KeyTable} namespace=${namespace} items=${scan.items} />
  <//><//>`;
}

function TooLong({ pattern }) {
  return html`<${Card} flush><${Empty} icon="warn" tone="warn" title="This pattern is too long">
    It has ${format.count(pattern.length)} characters. Shorten it to ${format.count(PATTERN_LENGTH_MAX)}, for example with *.
  <//><//>`;
}

function Keys({ namespace, prefix }) {
  const scan = useKeys(namespace, prefix);
  const total = useKeyCount(namespace);
  const empty = prefix
    ? html`<${Empty} icon="search" title="No key begins with this">Case counts. For wildcards, choose Pattern.<//>`
    : html`<${Empty} icon="keys" title="This namespace is empty">
        <${Command} words="put greeting hello -n ${format.shellWord(namespace)}" />
      <//>`;
  const summary = format.plural(scan.items.length, "key");
  return html`<${Card} flush><${Scanned} scan=${scan} summary=${summary} total=${!prefix && total} empty=${empty}>
    <${KeyTable} namespace=${namespace} items=${scan.items} hasValues />
  <//><//>`;
}

function Browser({ namespace, prefix, pattern }) {
  const given = { way: pattern ? "pattern" : "prefix", text: pattern || prefix };
  const [{ way, text }, setDraft] = useState(given);
  const [searches, setSearches] = useState(0);
  // A deferred effect would discard what the user has entered since the page appeared.
  useLayoutEffect(() => setDraft(given), [prefix, pattern]);
  const search = () => {
    setParams({ namespace, prefix: null, pattern: null, [way]: text });
    setSearches(searches + 1);
  };
  const ByPattern = pattern?.length > PATTERN_LENGTH_MAX ? TooLong : Matching;
  return html`
    <${Card}><${Form} inline onSubmit=${search}>
      <${Field} label=${way === "pattern" ? "Pattern, with * ? or [a-z]" : "Key, or its beginning"} grow mono
        value=${text} onInput=${(typed) => setDraft({ way, text: typed })} />
      <${Choice} label="Search by" value=${way} options=${WAYS} onChange=${(chosen) => setDraft({ way: chosen, text })} />
      <${Button} type="submit" kind="primary" icon="search">Search<//>
    <//><//>
    <${pattern ? ByPattern : Keys} key=${searches} namespace=${namespace} prefix=${prefix} pattern=${pattern} />
  `;
}

export function KeysPage({ params }) {
  if (params.key) {
    return html`<${Key} key=${href("keys", params)} namespace=${params.namespace ?? "default"} name=${params.key} />`;
  }
  const empty = html`<${Empty} icon="lock" title="You do not have permission to read keys" />`;
  const browser = ({ namespace, prefix }) =>
    html`<${Browser} key=${namespace} namespace=${namespace} prefix=${prefix} pattern=${params.pattern} />`;
  return html`<${ScopedPage} page="keys" title="Keys" params=${params} usual="default"
    description="Stored keys and their values. Looking at one is neither a hit nor a miss." empty=${empty}>${browser}<//>`;
}
