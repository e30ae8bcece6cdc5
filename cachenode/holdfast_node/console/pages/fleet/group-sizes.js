// The present sizes of the groups whose changes stand. The figures of such a rollout are those of its end.
import { call, format, html, usePoll, useRef } from "../../kit.js";
import { GroupName } from "./cells.js";
import { PAUSE_MIN_MS } from "./counts.js";
import { readGroup } from "./group-changes.js";

// A count may read a whole fleet. So few groups are counted, each only for one page, and slow counts rarely.
const GROUPS_MAX = 25;
const PAUSE_FACTOR = 50;

const keyOf = ({ namespace, plan }) => `${namespace}/${plan.group}`;

export const hasEndedStanding = (rollout) => rollout.state === "standing" && Boolean(rollout.plan.group);

async function sizeOf({ namespace, plan }, signal) {
  const group = await readGroup(namespace, plan.group, signal);
  if (!group) return "deleted";
  const { total, next } = await call(
    "Devices/Count",
    { namespace, selection: group.selection, paged: true },
    { signal },
  );
  return `${next ? "at least " : ""}${format.plural(total, "member")}`;
}

/** A query with a Map for GroupSize, of the groups of the newest rollouts. */
export function useGroupSizes(rollouts = []) {
  const standing = rollouts.filter(hasEndedStanding).toSorted((one, other) => other.createdMs - one.createdMs);
  const chosen = [...new Map(standing.map((each) => [keyOf(each), each]))].slice(0, GROUPS_MAX);
  const tookMs = useRef(0);
  const load = async (signal) => {
    const began = performance.now();
    const sizes = new Map();
    // A namespace that does not answer leaves only its own groups without a size.
    for (const [key, rollout] of chosen) sizes.set(key, await sizeOf(rollout, signal).catch(() => undefined));
    tookMs.current = performance.now() - began;
    return sizes;
  };
  const keys = chosen.map(([key]) => key);
  return usePoll(load, keys, { everyMs: Math.max(PAUSE_MIN_MS, PAUSE_FACTOR * tookMs.current) });
}

export function GroupSize({ rollout, sizes }) {
  const size = sizes.data?.get(keyOf(rollout));
  return html`<p>
    <${GroupName} namespace=${rollout.namespace} name=${rollout.plan.group} />
    ${size && html`: ${size} <span class="muted small">at ${format.clock(sizes.at)}</span>`}
  </p>`;
}
