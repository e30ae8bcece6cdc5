// The page "Jobs": jobs, their workers, and the queues of consumers.
import {
  Badge,
  Card,
  Command,
  Empty,
  format,
  href,
  html,
  Loaded,
  Message,
  Page,
  Progress,
  Table,
  Text,
  Time,
  textOf,
  useSession,
  useStatus,
} from "../kit.js";
import { GroupSize, hasEndedStanding, useGroupSizes } from "./fleet/group-sizes.js";
import { administersAny } from "./fleet/rights.js";
import { useRollouts } from "./fleet/rollout.js";
import { useList } from "./fleet/scan.js";

const JOB_PAUSE_MS = 20;
const NEARLY_FULL = 0.8;
const PHASE_TONES = { running: "ok", starting: "info", waiting: "warn", retrying: "warn", stopped: "bad" };

const text = (value) => (value ? html`<${Text} value=${value} />` : "–");
const pathOf = ({ namespace, name }) => `${namespace}/${name}`;

/** The job of an aborted rollout is done too, but that word would read as a success. */
const phaseOf = ({ kind, phase }) => (kind === "rollout" && phase === "done" ? "ended" : phase);

/** There can be hundreds of ended rollouts, which must not push the other jobs off the page. */
const endedLast = (jobs) => jobs.toSorted((one, other) => (one.phase === "done") - (other.phase === "done"));

function jobName(job) {
  const { namespace, name } = job;
  return job.kind === "rollout"
    ? html`<a href=${href("rollouts", { namespace, name })}>${text(pathOf(job))}</a>`
    : text(pathOf(job));
}

function phaseBadges(job) {
  return html`
    <${Badge} tone=${PHASE_TONES[job.phase]}>${text(phaseOf(job))}<//>
    ${" "}${job.risks?.length > 0 && html`<${Badge} tone="warn">unsafe<//>`}
  `;
}

const unsafe = (risks) =>
  `It can store wrong rows: ${risks.join(". ")}. Run the command that created it again, with \`--replace\`.`;

function progress({ phase, doing, done, total, setAside, problem, risks, sinceMs, currentMs }) {
  // What a job has last reported is over once it is done.
  if (phase === "done") return html`<span class="muted">ended <${Time} ms=${sinceMs} /></span>`;
  const share = `${format.count(done)} of ${format.count(total)}`;
  return html`
    ${phase === "running" && doing && text(doing)}
    ${currentMs > 0 && html`<p class="muted">all commits have arrived up to ${format.time(currentMs)}</p>`}
    ${total > 0 && html`<${Progress} label="Done" value=${done} max=${total}>${share}<//>`}
    ${setAside > 0 && html`<p class="toned tone-warn">${format.plural(setAside, "change")} set aside</p>`}
    ${problem && html`<p class="toned tone-warn"><${Message} value=${problem} /></p>`}
    ${risks?.length > 0 && html`<p class="toned tone-warn"><${Message} value=${unsafe(risks)} /></p>`}
  `;
}

/** A job that does not run reports no lag, though its queue grows older. */
function lagMs(job, consumers) {
  if (job.lagS !== undefined) return job.lagS * 1000;
  const queue = consumers.find((each) => each.namespace === job.namespace && each.name === job.consumer)?.figures;
  return queue?.keys ? format.number(queue.oldestMs) : null;
}

/** Returns the cell of a job's progress, with the present size of the group whose change it has made. */
function useProgress() {
  const rollouts = useRollouts().data?.rollouts ?? [];
  const sizes = useGroupSizes(rollouts);
  const standing = new Map(rollouts.filter(hasEndedStanding).map((each) => [pathOf(each), each]));
  return (job) => {
    const rollout = standing.get(pathOf(job));
    return html`${rollout && html`<${GroupSize} rollout=${rollout} sizes=${sizes} />`}${progress(job)}`;
  };
}

const jobColumns = (jobs, consumers, progressCell) => [
  { title: "Job", cell: jobName, sort: pathOf },
  { title: "Kind", cell: (job) => text(job.kind), sort: (job) => job.kind },
  { title: "Phase", cell: phaseBadges, sort: phaseOf },
  { title: "Worker", cell: (job) => text(job.worker) },
  jobs.some((job) => job.destination) && { title: "Destination", cell: (job) => text(job.destination) },
  {
    title: "Lag",
    numeric: true,
    cell: (job) => format.duration(lagMs(job, consumers)),
    sort: (job) => lagMs(job, consumers) ?? -1,
  },
  { title: "Progress", wide: true, cell: progressCell },
];

const WORKER_COLUMNS = [
  { title: "Worker", cell: (worker) => text(worker.name) },
  { title: "Version", cell: (worker) => text(worker.version) },
  { title: "Destinations", cell: (worker) => text(worker.destinations?.join(", ")) },
  { title: "Kinds of job", wide: true, cell: (worker) => text(worker.kinds?.join(", ")) },
];

function fullness({ figures }) {
  if (!figures) return "–";
  const { fullness: share = 0 } = figures;
  return html`<${Progress} label="Fullest queue" value=${share} tone=${share > NEARLY_FULL ? "bad" : "info"}>
    ${format.percent(share)}
  <//>`;
}

/** Without figures the queue is not known, which is not the same as empty. */
const figure = (name, write) => (consumer) => write(consumer.figures ? consumer.figures[name] : null);

const purpose = ({ stores, copies }) => `${stores ? "stores" : "follows"} changes${copies ? ", after a copy" : ""}`;

const CONSUMER_COLUMNS = [
  { title: "Consumer", cell: pathOf, sort: pathOf },
  { title: "Purpose", cell: purpose },
  { title: "Prefix", cell: ({ prefix }) => (prefix ? html`<${Text} mono value=${textOf(prefix)} />` : "all keys") },
  { title: "Waiting", numeric: true, cell: figure("keys", format.count) },
  { title: "Oldest", numeric: true, cell: (row) => format.duration(row.figures?.keys ? row.figures.oldestMs : null) },
  { title: "Set aside", numeric: true, cell: figure("refused", format.count) },
  { title: "Left to copy", numeric: true, cell: figure("uncopiedKeys", format.count) },
  { title: "Size", numeric: true, cell: figure("bytes", format.bytes) },
  { title: "Fullest queue", cell: fullness },
];

function Consumers({ query, rows }) {
  if (rows.length === 0) return null;
  const table = () => html`<${Table} label="Consumers" columns=${CONSUMER_COLUMNS} rows=${rows} rowKey=${pathOf} />`;
  const unknown = rows.some((row) => !row.figures)
    ? " A queue is not known while a shard or the placement group has no leader, or to users who may read only some keys."
    : "";
  return html`<${Card} title="Consumers" description="The changes that wait for each, up to a few seconds ago.${unknown}" flush>
    <${Loaded} query=${query}>${table}<//>
  <//>`;
}

export function JobsPage() {
  const query = useList("Cluster/ListJobs", {}, "jobs", JOB_PAUSE_MS);
  const status = useStatus();
  const progressCell = useProgress();
  const consumers = (status.data?.namespaces ?? []).flatMap(({ namespace }) =>
    (namespace.consumers ?? []).map((consumer) => ({ ...consumer, namespace: namespace.name })),
  );
  const noJobs = html`<${Empty} icon="jobs" title="No jobs">
    <p>A rollout, a mirror, a bridge, a followed table or write-behind starts one.</p>
    <p>You see the jobs of the namespaces that you administer.</p>
  <//>`;
  const noWorkers = html`<${Empty} title="No workers to show">
    <p>Jobs wait until one runs.</p>
    <${Command} words="worker" />
  <//>`;
  const mayManage = administersAny(useSession().identity);
  const tables = ({ jobs = [], workers }) => html`
    <${Card} flush>
      <${Table} label="Jobs" columns=${jobColumns(jobs, consumers, progressCell)} rows=${endedLast(jobs)} rowKey=${pathOf} empty=${noJobs} />
    <//>
    ${
      (workers || mayManage) &&
      html`<${Card} title="Workers" flush>
        <${Table} label="Workers" columns=${WORKER_COLUMNS} rows=${workers} empty=${noWorkers} />
      <//>`
    }
  `;
  return html`<${Page} title="Jobs" description="Long work that workers run: followed tables, write-behind, mirrors, bridges and rollouts.">
    <${Loaded} query=${query}>${tables}<//>
    <${Consumers} query=${status} rows=${consumers} />
  <//>`;
}
