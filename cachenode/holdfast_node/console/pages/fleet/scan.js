// Searches that go through a namespace page by page. Only those that are known to be cheap are ever repeated.
import {
  Button,
  base64Of,
  call,
  Failure,
  format,
  html,
  Loading,
  Notice,
  Sentence,
  textOf,
  useCall,
  useMemo,
  usePoll,
  useRef,
  useSession,
  useState,
} from "../../kit.js";
import { readablePrefixes } from "./rights.js";

export const PAGE_ITEMS = 25;
// A search that finds little pauses after this time, so that a slip does not read a huge namespace.
const PATIENCE_MS = 15_000;
const LIVE_MS = 5000;
const LIVE_CALLS_MAX = 8;
const LIST_MS = 2000;
const NAMES_A_PAGE = 1000;
const NAMES_IN_A_ROW = 50_000;
const START = { items: [], found: 0, doubts: [], scans: [], calls: 0, isBusy: true };

/**
 * `load(page, signal)` returns `{items, next, doubts?, scan?, isHeavy?, searched?}`. It pauses when it has `wanted` more
 * items, and after a heavy page. `first(signal)` may return an item to show before all others, without waiting for
 * them; it needs `idOf(item)`. With `isLive`, the first items are kept up to date if few calls find them.
 * `keep(items)` returns those that are worth keeping, and `found` counts the others too.
 *
 * Returns `{items, found, doubts, scans, searched, at, isBusy, isComplete, isRepeated, error, more, restart}`.
 */
export function useScan(load, inputs, options = {}) {
  const { wanted = PAGE_ITEMS, patienceMs = PATIENCE_MS, isLive, first, idOf, keep = (items) => items } = options;
  const kept = useMemo(() => ({ state: START, goal: wanted }), [JSON.stringify(inputs)]);
  const [, setShown] = useState();
  const show = (state) => {
    kept.state = state;
    setShown(state);
  };
  const isRepeated = () => Boolean(isLive) && kept.goal === wanted && kept.state.calls <= LIVE_CALLS_MAX;

  const advance = async (state, deadline, signal) => {
    if (first && state === START) {
      // Any lasting error, as for a key that is no device, is left to the search itself.
      const pinned = await first(signal).catch((error) => (error.isPassing ? Promise.reject(error) : undefined));
      return { ...state, pinned, items: pinned ? [pinned] : [] };
    }
    const at = state.at ?? Date.now(); // the oldest page decides
    const { items: found, next, doubts = [], scan, isHeavy, searched } = await load(state.next, signal);
    const items = [...state.items, ...found.filter((item) => !state.pinned || idOf(item) !== idOf(state.pinned))];
    const isBusy = Boolean(next) && items.length < kept.goal && !isHeavy && Date.now() < deadline;
    const progress = { next, searched, isBusy, isComplete: !next, calls: state.calls + 1, at };
    return {
      ...state,
      ...progress,
      items: keep(items),
      found: state.found + found.length,
      doubts: [...state.doubts, ...doubts],
      scans: state.scans.concat(scan ?? []),
    };
  };

  const search = async (signal) => {
    const deadline = Date.now() + patienceMs;
    // A repeat leaves the earlier result on the page until it has its own.
    const isRepeat = !kept.state.isBusy && isRepeated();
    let state = isRepeat ? START : kept.state;
    while (state.isBusy && !signal.aborted) {
      state = await advance(state, deadline, signal).catch((error) => {
        if (error.code !== "invalid_argument") throw error;
        return { ...state, isBusy: false, refusal: error }; // another attempt would get the same
      });
      if (!signal.aborted && !(isRepeat && state.isBusy)) show(state);
    }
    return null;
  };

  const query = usePoll(search, inputs, { everyMs: isLive ? LIVE_MS : 0 });
  const resume = (state, goal) => {
    kept.goal = goal;
    show(state);
    query.refresh();
  };
  return {
    ...kept.state,
    error: kept.state.refusal ?? query.error,
    isRepeated: isRepeated(),
    more: () => resume({ ...kept.state, isBusy: true }, kept.goal + wanted),
    restart: () => resume(START, wanted),
  };
}

/**
 * A scan for the keys that begin with `start` and for which `matches(name)` holds; `inputs` identify that test. No index
 * knows them, so it reads all names that the user may read, and pauses after many. `searched` is their number so far.
 */
export function useNameSearch(namespace, start, matches, inputs) {
  const prefixes = readablePrefixes(useSession().identity, namespace)
    .filter((prefix) => prefix.startsWith(start) || start.startsWith(prefix))
    .map((prefix) => (prefix.length > start.length ? prefix : start));
  // Without any, the node says which right is missing.
  if (prefixes.length === 0) prefixes.push(start);
  const read = async ({ index, from, searched }, signal) => {
    const scan = { range: { prefix: base64Of(prefixes[index]) }, from, limit: NAMES_A_PAGE, keysOnly: true };
    const { items = [], next } = (await call("Cache/Scan", { namespace, scan }, { signal })).page ?? {};
    const unshown = items.filter((item) => matches(textOf(item.key)));
    return { index: next ? index : index + 1, from: next, searched: searched + items.length, unshown };
  };
  const load = async (before = { index: 0, searched: 0, unshown: [] }, signal) => {
    const after = before.unshown.length > 0 ? before : await read(before, signal);
    const unshown = after.unshown.slice(PAGE_ITEMS);
    const next = (unshown.length > 0 || after.index < prefixes.length) && { ...after, unshown };
    const isHeavy = Math.floor(after.searched / NAMES_IN_A_ROW) > Math.floor(before.searched / NAMES_IN_A_ROW);
    return { items: after.unshown.slice(0, PAGE_ITEMS), next, isHeavy, searched: after.searched };
  };
  return useScan(load, [namespace, prefixes, inputs]);
}

/** Polls a list that comes in one answer, as its `field`. Each row costs the node work, so it adds a pause. */
export function useList(method, request, field, pauseMs) {
  const rows = useRef(0);
  const query = useCall(method, request, { everyMs: Math.max(LIST_MS, rows.current * pauseMs) });
  rows.current = query.data?.[field]?.length ?? 0;
  return query;
}

function extentOf({ items, searched, isComplete }, summary, total) {
  const ofTotal = total > (searched ?? items.length) && ` of about ${format.count(total)}`;
  if (searched === undefined) return `${summary}${isComplete ? "" : ofTotal || " so far"}`;
  if (isComplete) return `${summary} in ${format.plural(searched, "name")}. The search is complete`;
  return `${summary} so far, in ${format.count(searched)}${ofTotal || ""} ${searched === 1 ? "name" : "names"} searched`;
}

/**
 * Shows a scan. The children are its table. `empty` is shown only once everything was examined. `total` is how many
 * items there are, or how many names a search has to read, if that is roughly known without counting.
 */
export function Scanned({ scan, summary, total, empty, children }) {
  const { items, error, isBusy, isComplete, isRepeated } = scan;
  if (items.length === 0 && error) return html`<${Failure} error=${error} />`;
  const isEmpty = items.length === 0 && isComplete;
  if (isEmpty && isRepeated) return empty;
  const age = isRepeated ? "" : `, as of ${format.clock(scan.at)}`;
  const status = isBusy ? `Searching… ${extentOf(scan, summary)}` : `${extentOf(scan, summary, total)}${age}`;
  const footer = html`<div class="table-footer">
    <span class="muted" role="status">${status}</span>
    <div class="row">
      ${!isRepeated && html`<${Button} kind="quiet" icon="refresh" onClick=${scan.restart}>Refresh<//>`}
      ${!isComplete && html`<${Button} busy=${isBusy} onClick=${scan.more}>Find more<//>`}
    </div>
  </div>`;
  if (isEmpty) return html`${empty}${footer}`;
  return html`
    ${error && html`<div class="padded"><${Notice} tone="warn" title="This list is incomplete or old"><${Sentence} value=${error.message} /><//></div>`}
    ${items.length > 0 ? children : isBusy && html`<${Loading} />`}
    ${!error && footer}
  `;
}
