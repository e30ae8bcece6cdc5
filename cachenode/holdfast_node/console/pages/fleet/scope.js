// Where a list of keys or devices looks: its namespace, and the prefixes that the user may read there.
import { Card, go, href, html, Loaded, Notice, Page, plain, Select, Text, useSession, useStatus } from "../../kit.js";
import { MirrorNotice } from "./mirror.js";
import { readablePrefixes } from "./rights.js";

export const JOBS_NAMESPACE = "holdfast.jobs";

/** For each page, the parameters of the list that it showed last. */
const lastShown = new Map();

/** The address of a page's list, with the search that the user has left there. */
export function listHref(page, namespace) {
  const last = lastShown.get(page);
  return href(page, last?.namespace === namespace ? last : { namespace });
}

/** How many keys the shards of a namespace have last reported. Undefined: not known. */
export function useKeyCount(name) {
  const found = useStatus().data?.namespaces?.find((each) => each.namespace.name === name)?.namespace;
  return found?.uncountedShards ? undefined : found?.keys;
}

function PrefixNotice({ page, namespace, prefixes }) {
  const link = (prefix) => html` <a href=${href(page, { namespace, prefix })}><${Text} mono value=${prefix} /></a>`;
  return html`<${Notice}>Your permissions cover the names that begin with:${prefixes.map(link)}<//>`;
}

/**
 * A page about one namespace of those that `fits`; at first about `usual`, if that exists. Its child is a function
 * of `{namespace, prefix}`. `empty` is shown if there is none.
 */
export function ScopedPage({ page, title, description, params, usual, fits = () => true, empty, children }) {
  const { identity } = useSession();
  const status = useStatus();
  const all = (status.data?.namespaces ?? []).map((each) => each.namespace);
  const isOffered = (each) =>
    each.name !== JOBS_NAMESPACE && fits(each) && readablePrefixes(identity, each.name).length > 0;
  const offered = all.filter(isOffered).map((each) => each.name);
  const name =
    params.namespace ?? [lastShown.get(page)?.namespace, usual, ...offered].find((each) => offered.includes(each));
  if (!identity || name === undefined) {
    const query = identity ? status : { error: status.error };
    return html`<${Page} title=${title} description=${description}>
      <${Card} flush><${Loaded} query=${query}>${() => empty}<//><//>
    <//>`;
  }
  lastShown.set(page, { ...params, namespace: name });
  const prefixes = readablePrefixes(identity, name);
  const isNarrow = prefixes.length > 0 && !prefixes.includes("");
  const select = html`<${Select}
    label="Namespace"
    value=${name}
    options=${[...new Set([...offered, name])].map((value) => ({ value, label: plain(value) }))}
    onChange=${(namespace) => go(page, { namespace })}
  />`;
  return html`<${Page} title=${title} description=${description} actions=${select}>
    <${MirrorNotice} namespace=${name} />
    ${isNarrow && html`<${PrefixNotice} page=${page} namespace=${name} prefixes=${prefixes} />`}
    ${children({ namespace: name, prefix: params.prefix ?? (isNarrow ? prefixes[0] : "") })}
  <//>`;
}
