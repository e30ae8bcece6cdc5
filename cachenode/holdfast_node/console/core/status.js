// The state of the cluster. The frame polls it once for all pages.
import { call } from "./api.js";
import { setClock } from "./clock.js";
import { useLayoutEffect, useMemo } from "./html.js";
import { useHistory, usePoll } from "./live.js";
import { Store, useStore } from "./store.js";

const TIMEOUT_MS = 3000;
const status = new Store({});
/** What the open page needs beyond the usual answer: `{request}`, or null. */
const details = new Store(null);

async function load(signal) {
  const askedFor = details.value;
  const answer = await call("Cluster/GetStatus", askedFor?.request() ?? {}, { signal, timeoutMs: TIMEOUT_MS });
  setClock(answer);
  return { ...answer, askedFor };
}

/** A point of the cluster's charts, from a status or a sample. */
export const ratesOf = ({ rates }) => ({
  reads: rates && (rates.readsPerS ?? 0),
  writes: rates && (rates.writesPerS ?? 0),
  refusals: rates && (rates.refusalsPerS ?? 0),
  readP99: rates?.readLatency?.p99Ms,
  writeP99: rates?.writeLatency?.p99Ms,
});

/** For the frame: polls as often as the node gathers. */
export function usePolledStatus() {
  const query = usePoll(load, [], { everyMs: status.value.data?.refreshMs ?? 1000 });
  const history = useHistory(query, ratesOf);
  useLayoutEffect(() => status.set({ ...query, history }), [query.data, query.error, query.isOld]);
  useLayoutEffect(() => details.subscribe(() => details.value && query.refresh()), []);
  // The next user must not see what this one could.
  useLayoutEffect(() => () => status.set({}), []);
  return query;
}

/** The query of Cluster/GetStatus, without shards. Its `history` has the cluster's rates for a Chart. */
export const useStatus = () => useStore(status);

/** As useStatus, but the frame sends `request()`. When `inputs` change, the query has no data until the next answer. */
export function useDetailedStatus(request, inputs) {
  const own = useMemo(() => ({ request }), inputs);
  useLayoutEffect(() => {
    details.set(own);
    return () => details.value === own && details.set(null);
  }, [own]);
  const query = useStatus();
  return query.data?.askedFor === own ? query : { ...query, data: undefined, isOld: false };
}
