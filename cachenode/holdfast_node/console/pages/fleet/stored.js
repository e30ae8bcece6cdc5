// Looking at one key without using it. A Get counts as a hit or a miss and protects its key from eviction, and a
// watch of a device may count as its fetch. A scan of exactly one key does none of that.
import { base64Of, call, useEffect, usePoll, useRef } from "../../kit.js";

const LOOK_MS = 1000;
const AGING_MS = 3000;
// What keeps changing is read again only after a pause, so that it costs a node about 0.5 % of a core at most.
// For a value the pause follows from its size, and for a history from the time that the node took.
const VALUE_BYTES_A_MS = 25;
const HISTORY_PAUSE_FACTOR = 200;
const PAUSE_MAX_MS = 15_000;
// A time to live and the shard's time are not read in the same instant.
const DEADLINE_ERROR_MS = 250;

/**
 * `{item, ageMs, deadlineMs}`: the KeyValue of a key if it exists, in a mirror how old that may be, and about when it
 * expires, or 0.
 */
export async function peek(namespace, key, signal, { keysOnly = false } = {}) {
  const range = { start: base64Of(key), end: base64Of(`${key}\0`) };
  const { header, page } = await call("Cache/Scan", { namespace, scan: { range, keysOnly } }, { signal });
  const item = page?.items?.[0];
  const deadlineMs = item?.ttlMs ? Number(header?.stampMs ?? Date.now()) + Number(item.ttlMs) : 0;
  return { item, ageMs: header?.ageMs, deadlineMs };
}

/**
 * Polls the revision of a key, and calls `load(signal)` only when it has changed. The query's data is
 * that of `peek`, without the value, and `content`: the result of `load`, which is absent if the key is. With
 * `isBehind`, the key was written since that result. `deadlineMs` moves only with a change of the time to live.
 * `ages(content)`: it can change without the key, so it is loaded again every few seconds.
 */
export function useStored(namespace, key, load, ages = () => false) {
  const kept = useRef({});
  const deadline = useRef(0);
  const look = async (signal) => {
    const { item, ageMs, deadlineMs } = await peek(namespace, key, signal, { keysOnly: true });
    if (Math.abs(deadlineMs - deadline.current) > DEADLINE_ERROR_MS) deadline.current = deadlineMs;
    const isOutdated = item?.revision !== kept.current.revision || Date.now() >= kept.current.validUntil;
    if (!item) kept.current = {};
    else if (isOutdated && Date.now() >= (kept.current.pausedUntil ?? 0)) {
      const content = await load(signal);
      const pauseMs = Math.min(JSON.stringify(content ?? "").length / VALUE_BYTES_A_MS, PAUSE_MAX_MS);
      const validUntil = ages(content) ? Date.now() + AGING_MS : Infinity;
      kept.current = { revision: item.revision, content, validUntil, pausedUntil: Date.now() + pauseMs };
    }
    const { content, revision } = kept.current;
    return { item, ageMs, deadlineMs: deadline.current, content, isBehind: revision !== item?.revision };
  };
  const query = usePoll(look, [namespace, key], { everyMs: LOOK_MS });
  const refresh = () => {
    Object.assign(kept.current, { pausedUntil: 0, validUntil: 0 });
    query.refresh();
  };
  return { ...query, refresh };
}

/**
 * A history makes a node search its whole shard. So it is read again only when `version` has changed, and after a
 * pause. When `ownChanges` rises, it is read immediately: the user looks for that change. Until then the query
 * `isBehind`.
 */
export function useChanges(method, request, version, ownChanges = 0) {
  const load = async (signal) => {
    const began = Date.now();
    const answer = await call(method, request, { signal });
    const pauseMs = Math.min((Date.now() - began) * HISTORY_PAUSE_FACTOR, PAUSE_MAX_MS);
    return { ...answer, version, pausedUntil: Date.now() + pauseMs };
  };
  const query = usePoll(load, [method, request], { everyMs: 0 });
  const read = query.data;
  const isOutdated = read !== undefined && read.version !== version;
  useEffect(() => {
    const timer = isOutdated && setTimeout(query.refresh, Math.max(0, read.pausedUntil - Date.now()));
    return () => clearTimeout(timer);
  }, [isOutdated, read]);
  useEffect(() => {
    if (ownChanges > 0) query.refresh();
  }, [ownChanges]);
  return { ...query, isBehind: isOutdated };
}
