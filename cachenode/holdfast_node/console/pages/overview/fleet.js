// The devices and their rollouts.

import { now } from "../../core/clock.js";
import {
  Bar,
  Card,
  Command,
  call,
  Empty,
  format,
  href,
  html,
  Loaded,
  Message,
  plain,
  Ring,
  Text,
  Time,
  useCall,
  usePoll,
  useSession,
  useStatus,
} from "../../kit.js";
import { KEYS_MAX, PAUSE_MIN_MS, PAUSE_PER_KEY_MS, useDeviceCount, useQuickCount } from "../fleet/counts.js";
import { administers, readablePrefixes } from "../fleet/rights.js";
import { Outcomes, State } from "../fleet/rollout.js";
import { JOBS_NAMESPACE } from "../fleet/scope.js";

const FLEETS_MAX = 3;
const ROLLOUTS_MAX = 3;
const ROLLOUTS_MS = 3000;
const VERSIONS_MAX = 3;
const SILENT_MS = 5 * 60_000;
// A shard costs about as much as so many keys.
const KEYS_PER_SHARD = 100;
// How often the page looks whether a pause is over.
const LOOK_MS = 2000;
const COUNT_TIMEOUT_MS = 60_000;
const FIRMWARE = "reported/firmware";
const ENDED = new Set(["done", "standing", "aborted", "undone"]);

const weightOf = ({ keys, shards }) => format.number(keys) + KEYS_PER_SHARD * format.number(shards);

async function counted(namespace, signal) {
  const count = (request) => call("Devices/Count", { namespace, ...request }, { signal, timeoutMs: COUNT_TIMEOUT_MS });
  // The node refuses to form more than 1000 groups.
  const ungrouped = (error) => (error.code === "invalid_argument" ? count({}) : Promise.reject(error));
  const all = await count({ by: [FIRMWARE] }).catch(ungrouped);
  const total = format.number(all.total);
  const matching = async (selection) => total && Math.min(format.number((await count({ selection })).total), total);
  const [differing, silent] = [await matching({ differs: true }), await matching({ silentMs: SILENT_MS })];
  return { namespace, total, differing, silent, versions: all.groups ?? [], at: now() };
}

/** By user and namespace. They outlast the page, so that a return to it does not count again. */
const counts = new Map();

async function recentCount(namespace, identity, signal) {
  const key = JSON.stringify([identity.user, namespace.name]);
  const pauseMs = Math.max(PAUSE_MIN_MS, PAUSE_PER_KEY_MS * weightOf(namespace));
  const isRecent = counts.has(key) && Math.abs(now() - counts.get(key).at) < pauseMs;
  if (!isRecent) counts.set(key, await counted(namespace.name, signal));
  return counts.get(key);
}

function Firmware({ versions, total }) {
  const known = versions.filter(({ values }) => values[0] !== "null").slice(0, VERSIONS_MAX);
  if (known.length === 0) return null;
  const parts = known
    .map(({ values, count }) => ({
      label: values[0].startsWith('"') ? JSON.parse(values[0]) : values[0],
      value: count,
    }))
    .toSorted((a, b) => a.label.localeCompare(b.label, "en", { numeric: true }))
    .map((part, index) => ({ ...part, label: plain(part.label, 24), tone: ["5", "1", "4"][index] }));
  const rest = total - format.sum(parts, (part) => part.value);
  if (rest > 0) parts.push({ label: "Other", value: rest, tone: "neutral" });
  return html`<div class="fleet-firmware"><h3>Firmware</h3><${Bar} label="Firmware" parts=${parts} /></div>`;
}

function Fleet({ fleet: { namespace, total, differing, silent, versions } }) {
  const inSync = { label: "In sync", value: total - differing, tone: "ok" };
  const behind = { label: "Differ or unknown", value: differing, tone: "warn", filter: { differs: "yes" } };
  const away = { label: "Silent for 5 min", value: silent, tone: "neutral", filter: { silent: SILENT_MS } };
  const line = ({ label, value, tone, filter }) =>
    html`<li class="tone-${tone}">
      <span class="swatch" />
      ${filter ? html`<a href=${href("devices", { namespace, ...filter })}>${label}</a>` : html`<span>${label}</span>`}
      <b>${format.count(value)}</b>
    </li>`;
  return html`<div class="fleet-summary">
    <${Ring} parts=${[inSync, behind]}>
      <b>${format.figure(total)}</b>
      <a href=${href("devices", { namespace })}>in <${Text} value=${namespace} max=${12} /></a>
    <//>
    <div class="stack">
      <ul class="fleet-counts">${[inSync, behind, away].map(line)}</ul>
      <${Firmware} versions=${versions} total=${total} />
    </div>
  </div>`;
}

function Rollout({ rollout }) {
  const { namespace, name, stage, problem, createdMs } = rollout;
  return html`<li class="stack tight">
    <div class="row">
      <a href=${href("rollouts", { namespace, name })}><${Text} value=${name} /></a>
      <${State} rollout=${rollout} />
      <span class="aside muted">${stage && `Stage ${stage} · `}started <${Time} ms=${createdMs} /></span>
    </div>
    <${Outcomes} rollout=${rollout} />
    ${problem && html`<p class="small capital toned tone-warn"><${Message} value=${problem} /></p>`}
  </li>`;
}

function Rollouts({ namespace }) {
  const placementProblem = useStatus().data?.placementProblem;
  const query = useCall("Rollouts/List", { allNamespaces: true, limit: ROLLOUTS_MAX }, { everyMs: ROLLOUTS_MS });
  const order = (a, b) => ENDED.has(a.state) - ENDED.has(b.state) || b.createdMs - a.createdMs;
  const list = ({ rollouts }) => {
    // Without the placement group, the node may not know of the first rollout, and none can be started.
    if (!rollouts && placementProblem) return html`<${Empty} icon="rollouts" title="This node knows of no rollouts" />`;
    if (!rollouts) {
      return html`<${Empty} icon="rollouts" title="No rollouts">
        <p>A rollout changes many devices in stages, and stops if they fail.</p>
        <${Command} words="rollout start dim brightness=60 --all --dry-run -n ${namespace}" />
      <//>`;
    }
    const item = (rollout) => html`<${Rollout} key="${rollout.namespace}/${rollout.name}" rollout=${rollout} />`;
    return html`<ul class="items">${rollouts.toSorted(order).map(item)}</ul>`;
  };
  const isCut = query.data?.rollouts?.length === ROLLOUTS_MAX;
  return html`<${Card} title="Rollouts" description=${isCut && `The latest ${ROLLOUTS_MAX}`} flush actions=${html`<a href=${href("rollouts")}>All rollouts</a>`}>
    <${Loaded} query=${query}>${list}<//>
  <//>`;
}

/** Shows only what the index knows, since the other counts would read every device. */
function LargeFleet({ namespace: { name: namespace, keys } }) {
  const devices = useDeviceCount(namespace, true);
  const firmware = useQuickCount(namespace, [FIRMWARE]);
  const isUnindexed = firmware?.next && firmware.scan && firmware.total > 0;
  const link = (label, filter) => html`<a href=${href("devices", { namespace, ...filter })}>${label}</a>`;
  const size = devices === undefined ? format.plural(keys, "key") : format.plural(devices, "device");
  return html`<div class="stack">
    <p><b>${size}</b> in ${link(html`<${Text} value=${namespace} />`)}</p>
    ${firmware && !firmware.next && html`<${Firmware} versions=${firmware.groups ?? []} total=${firmware.total} />`}
    ${isUnindexed && html`<p class="small muted">Firmware is not counted: <${Message} value=${firmware.scan.reason} />.</p>`}
    <p class="small muted">
      Search for devices that ${link("differ or are unknown", { differs: "yes" })}${" or "}
      ${link("are silent for 5 min", { silent: SILENT_MS })}. That can read the whole fleet.
    </p>
  </div>`;
}

/** By namespace. A fleet must not vanish from the page when its shards lose their leaders. */
const lastKeys = new Map();

function withLastKeys(namespace) {
  if (!namespace.uncountedShards) lastKeys.set(namespace.name, namespace.keys);
  return { ...namespace, keys: lastKeys.get(namespace.name) ?? namespace.keys };
}

/** The namespaces that may hold devices and that the user may read, the largest first. */
function candidatesOf(namespaces, identity) {
  const fits = ({ name, eviction, keys }) =>
    eviction === "EVICTION_NOEVICT" && keys && name !== JOBS_NAMESPACE && readablePrefixes(identity, name).includes("");
  const all = identity ? namespaces.map((each) => withLastKeys(each.namespace)) : [];
  return all.filter(fits).sort((a, b) => b.keys - a.keys);
}

/** Nothing is shown in a cluster without devices. */
export function Fleets({ namespaces }) {
  const { identity } = useSession();
  const possible = candidatesOf(namespaces, identity);
  const candidates = possible.slice(0, FLEETS_MAX);
  const large = candidates.filter((each) => weightOf(each) > KEYS_MAX);
  const chosen = candidates.filter((each) => !large.includes(each));
  const names = chosen.map(({ name }) => name).sort();
  const load = async (signal) => {
    const all = await Promise.all(chosen.map((each) => recentCount(each, identity, signal)));
    return all.filter((fleet) => fleet.total > 0).sort((a, b) => a.namespace.localeCompare(b.namespace));
  };
  const query = usePoll(load, names, { everyMs: LOOK_MS });
  if (candidates.length === 0 || (query.data?.length === 0 && large.length === 0)) return null;

  const oldest = query.data?.length > 0 && Math.min(...query.data.map((fleet) => fleet.at));
  const age = oldest && html`<span class="muted small">Counted <${Time} ms=${oldest} /></span>`;
  const administered = candidates.find(({ name }) => administers(identity, name));
  const cut =
    possible.length > FLEETS_MAX && `In the ${FLEETS_MAX} largest of ${possible.length} namespaces that never evict`;
  return html`<div class="columns">
    <${Card} title="Devices" description=${cut} actions=${age}>
      <${Loaded} query=${query}>${(fleets) => fleets.map((fleet) => html`<${Fleet} fleet=${fleet} />`)}<//>
      ${large.map((each) => html`<${LargeFleet} key=${each.name} namespace=${each} />`)}
    <//>
    ${administered && html`<${Rollouts} namespace=${query.data?.[0]?.namespace ?? administered.name} />`}
  </div>`;
}
