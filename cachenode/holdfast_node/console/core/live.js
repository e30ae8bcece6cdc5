// Hooks that keep data fresh. They make no calls while the tab is hidden or the login is shown.
//
// Each returns a query, `{data, error, at, isOld, refresh}`. `data` is undefined until the first answer, and
// stays when later calls fail. Then `isOld` is true, as it is after a long pause until the next answer. `at` is the
// time of the answer, by the cluster's clock.
import { call } from "./api.js";
import { now } from "./clock.js";
import { useLayoutEffect, useMemo, useRef, useState } from "./html.js";
import { refusal } from "./session.js";
import { Store, useStore } from "./store.js";

const POLL_MS = 2000;
const RETRY_MS = 2000;
const RETRY_MAX_MS = 10_000;
// An answer whose successor is overdue by this much is old, as after a hidden tab or a laptop's sleep.
const OVERDUE_MS = 10_000;
const HISTORY_MS = 5 * 60_000;
const SAMPLES_POLL_MS = 2 * 60_000;
// After these errors the earlier answer is no longer true, or no longer the caller's to see.
const DISCARDS_DATA = new Set(["not_found", "permission_denied"]);

const isVisible = new Store(!document.hidden);
document.addEventListener("visibilitychange", () => isVisible.set(!document.hidden));

/** Even a slow poll soon tries again after an error that may pass. 0: there is no further call. */
function pauseAfter(error, everyMs) {
  if (error.code === "unreachable") return RETRY_MS;
  const pauseMs = Math.max(everyMs, RETRY_MS);
  if (error.isPassing) return Math.min(pauseMs, RETRY_MAX_MS);
  return everyMs && pauseMs;
}

/**
 * Polls `load(signal)`, with a pause between the end of one call and the start of the next. When one of `inputs` (JSON
 * values) changes, it starts again without data. Options: `enabled`, and `everyMs` (0: until there is an answer).
 */
export function usePoll(load, inputs, { everyMs = POLL_MS, enabled = true } = {}) {
  const key = JSON.stringify(inputs);
  const [state, setState] = useState({ key });
  const [refreshes, setRefreshes] = useState(0);
  const latest = useRef();
  latest.current = { load, everyMs };
  const isRefused = useStore(refusal) !== null;
  const isActive = useStore(isVisible) && enabled && !isRefused;

  /** Returns the pause before the next call. 0: there is none. */
  const loadOnce = async (signal) => {
    try {
      const data = await latest.current.load(signal);
      if (!signal.aborted) setState({ key, data, at: now() });
      return latest.current.everyMs;
    } catch (error) {
      if (signal.aborted || refusal.value) return RETRY_MS;
      setState((old) => (old.key === key && !DISCARDS_DATA.has(error.code) ? { ...old, error } : { key, error }));
      return pauseAfter(error, latest.current.everyMs);
    }
  };

  const isOverdue = ({ at }) => latest.current.everyMs > 0 && now() - at > latest.current.everyMs + OVERDUE_MS;

  // A plain effect runs a frame later. Until then the old timer could store an answer for the new inputs as the old ones'.
  useLayoutEffect(() => {
    if (!isActive) return undefined;
    const controller = new AbortController();
    let timer;
    const poll = async () => {
      setState((old) => (isOverdue(old) ? { ...old, isOverdue: true } : old));
      const pauseMs = await loadOnce(controller.signal);
      if (pauseMs > 0 && !controller.signal.aborted) timer = setTimeout(poll, pauseMs);
    };
    poll();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key, isActive, everyMs > 0, refreshes]);

  const current = enabled && state.key === key ? state : {};
  const { data, error, at } = current;
  const refresh = () => setRefreshes((count) => count + 1);
  return { data, error, at, isOld: Boolean(error || current.isOverdue) && data !== undefined, refresh };
}

/** Polls one method. Options: those of usePoll, and `timeoutMs`. */
export function useCall(method, request = {}, { timeoutMs, ...options } = {}) {
  return usePoll((signal) => call(method, request, { signal, timeoutMs }), [method, request], options);
}

/**
 * The answers of a query in the last five minutes, as `{at, ...pick(data)}`. Changed `inputs` empty it.
 * A status counts once, at the time when its statistics were gathered.
 */
export function useHistory(query, pick, inputs = []) {
  const kept = useMemo(() => ({ points: [] }), [JSON.stringify(inputs)]);
  const at = Number(query.data?.gatheredMs ?? query.at);
  if (query.data !== undefined && kept.points.at(-1)?.at !== at) {
    const recent = kept.points.filter((point) => point.at > at - HISTORY_MS && point.at < at);
    kept.points = [...recent, { at, ...pick(query.data) }];
  }
  return kept.points;
}

/**
 * The points of useHistory, after those that the nodes have kept of the last hour, as `{at, stepMs, ...pick(sample)}`.
 * `isPartial` of the result: a node has not given its own. Options: `enabled`, and `namespaces` as in ListSamples.
 */
export function useLastHour(points, pick, { namespaces, enabled = true } = {}) {
  const { data } = useCall("Cluster/ListSamples", { namespaces }, { everyMs: SAMPLES_POLL_MS, enabled });
  return useMemo(() => {
    const samples = (data?.samples ?? []).filter((sample) => !(Number(sample.timeMs) >= points?.[0]?.at));
    const earlier = samples.map((sample) => ({ at: Number(sample.timeMs), stepMs: data.stepMs, ...pick(sample) }));
    return Object.assign([...earlier, ...(points ?? [])], { isPartial: samples.some((each) => each.rates?.isPartial) });
  }, [data, points]);
}

/** For what a user starts: `{run, isBusy, error}`. `run` returns whether `act` has succeeded. */
export function useAction(act) {
  const [state, setState] = useState({ isBusy: false });
  const isRunning = useRef(false);
  const run = async (...args) => {
    if (isRunning.current) return false;
    isRunning.current = true;
    setState({ isBusy: true });
    try {
      await act(...args);
      setState({ isBusy: false });
      return true;
    } catch (error) {
      setState({ isBusy: false, error });
      return false;
    } finally {
      isRunning.current = false;
    }
  };
  return { ...state, run };
}

const seconds = new Store(0);
setInterval(() => document.hidden || seconds.set(seconds.value + 1), 1000);

/** The cluster's time in ms since 1970. The component renders again every second. */
export function useNow() {
  useStore(seconds);
  return now();
}
