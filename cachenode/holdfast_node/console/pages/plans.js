// The page "Plans": splits, merges and moves with their reasons, and what the planner would do next.
import {
  Badge,
  Card,
  Commands,
  Empty,
  Facts,
  format,
  html,
  Loaded,
  Message,
  Page,
  Table,
  Time,
  useCall,
  useStatus,
} from "../kit.js";
import { figure, namespaceLink } from "./cluster/cells.js";
import { mayMonitor, NeedsMonitor, PlacementProblem } from "./cluster/sections.js";

const PLANS_MS = 5000;
const RUNNING_PLANS_MS = 3000;
// Each explanation runs the planner.
const EXPLAIN_MS = 15_000;
const PLANS_MAX = 100;
const REMARKS_SHOWN = 2;

const PHASES = {
  PHASE_PREPARE: ["info", "Preparing"],
  PHASE_SEAL: ["info", "Sealing"],
  PHASE_RETIRE: ["info", "Retiring"],
  PHASE_DONE: ["ok", "Done"],
  PHASE_CANCELLING: ["warn", "Cancelling"],
  PHASE_CANCELLED: ["neutral", "Cancelled"],
};
const CAN_BE_CANCELLED = new Set(["PHASE_PREPARE", "PHASE_SEAL"]);
const CANCELLED = new Set(["PHASE_CANCELLING", "PHASE_CANCELLED"]);
const POLICIES = ["split_by_size", "split_by_load", "merge", "balance", "replace", "drain"];

const sentence = (text) => html`<${Message} value=${format.capitalized(text ?? "")} />`;
const groupsOf = (shards) => shards.map((shard) => shard.group).join(" and ");
const nodesOf = (shard) => (shard?.replicas ?? []).map((replica) => replica.node);

/** The nodes that have a replica of `shard` and none of `other`, such as "nodes 1, 2". Empty: there are none. */
function nodesOnlyIn(shard, other) {
  const nodes = nodesOf(shard).filter((node) => !nodesOf(other).includes(node));
  return nodes.length > 0 ? `${nodes.length > 1 ? "nodes" : "node"} ${nodes.join(", ")}` : "";
}

/** Proposed plans have no numbers for their new shards yet, and cancelled ones make no shards. */
function changeOf({ kind, phase, sources = [], targets = [] }) {
  const isNumbered = targets[0]?.group && !CANCELLED.has(phase);
  const [source] = sources;
  const name = source?.namespace
    ? `${sources.length > 1 ? "shards" : "shard"} ${groupsOf(sources)}`
    : "the placement group";
  const result = isNumbered ? ` into ${groupsOf(targets)}` : "";
  if (kind !== "KIND_MOVE") return `${format.capitalized(format.words(kind, "KIND"))} ${name}${result}`;
  const [from, to] = [nodesOnlyIn(source, targets[0]), nodesOnlyIn(targets[0], source)];
  const renamed = isNumbered ? `; its new number is ${targets[0].group}` : "";
  if (from && !to) return `Take ${name} off ${from}${renamed}`;
  return `${from ? "Move" : "Copy"} ${name}${from && ` from ${from}`} to ${to || "its own nodes"}${renamed}`;
}

function phaseOf({ phase }) {
  const [tone, text] = PHASES[phase] ?? ["neutral", "Unknown"];
  return html`<${Badge} tone=${tone}>${text}<//>`;
}

const reasonOf = ({ reason, progress }) =>
  html`<p>${sentence(reason)}</p>${progress && html`<p class="muted small">${sentence(progress)}</p>`}`;

const planColumns = (knownMs) => [
  { title: "Plan", cell: (plan) => html`<b class="nowrap">Plan ${plan.id}</b>`, sort: (plan) => Number(plan.id) },
  { title: "Phase", cell: phaseOf, sort: (plan) => plan.phase },
  { title: "Change", wide: true, cell: changeOf },
  { title: "Reason", wide: true, cell: reasonOf },
  { title: "Namespace", cell: ({ sources }) => sources?.[0].namespace && namespaceLink(sources[0].namespace) },
  { title: "Started", cell: (plan) => html`<${Time} ms=${plan.createdMs} />` },
  figure("Took", (plan) => Math.max(0, (plan.endedMs ?? knownMs) - plan.createdMs), format.duration),
];

/** `knownMs` is when the plans were listed. One that was running then may have ended since. */
function PlanTable({ plans = [], knownMs, empty }) {
  const runningFirst = plans.toSorted((a, b) => Boolean(a.endedMs) - Boolean(b.endedMs));
  return html`<${Table} label="Plans" columns=${planColumns(knownMs)} rows=${runningFirst}
    rowKey=${(plan) => plan.id} pageRows=${10} empty=${empty} />`;
}

function stepOf({ plan, transferGroup, transferTo, why }) {
  const action = plan ? changeOf(plan) : `Let node ${transferTo} lead shard ${transferGroup}`;
  return html`<p><b>${action}</b></p><p class="muted small">${sentence(why)}</p>`;
}

/** For each policy its proposals, and why it does no more. Those sentences begin with the policy's name. */
function policiesOf({ proposals = [], idle = [] }, planning) {
  const remarks = idle.map((line) => /^(\w*):? *(.*)$/s.exec(line));
  return [...new Set([...POLICIES, ...remarks.map(([, name]) => name)])].map((name) => {
    const policy = `POLICY_${name.toUpperCase()}`;
    return {
      name,
      isPaused: planning?.paused?.includes(policy),
      steps: proposals.filter((proposal) => proposal.policy === policy),
      remarks: remarks.filter(([, of]) => of === name).map(([, , text]) => text),
    };
  });
}

function policyState({ isPaused, steps }) {
  if (isPaused) return html`<${Badge} tone="warn">Paused<//>`;
  return steps.length > 0 ? html`<${Badge} tone="info">Has work<//>` : html`<${Badge}>Idle<//>`;
}

/** A policy may have a remark about each of a thousand shards. */
function explanationOf({ isPaused, steps, remarks }) {
  if (isPaused && steps.length === 0) return html`<span class="muted">Nothing, until it is resumed</span>`;
  const lines = [...steps.map(stepOf), ...remarks.map((text) => html`<p>${sentence(text)}</p>`)];
  if (lines.length === 0) return html`<span class="muted">Nothing to do</span>`;
  if (lines.length <= REMARKS_SHOWN + 1) return lines;
  return html`${lines.slice(0, REMARKS_SHOWN)}
    <details><summary class="link">${format.count(lines.length - REMARKS_SHOWN)} more</summary>${lines.slice(REMARKS_SHOWN)}</details>`;
}

const POLICY_COLUMNS = [
  { title: "Policy", cell: ({ name }) => html`<b class="nowrap">${format.capitalized(format.words(name))}</b>` },
  { title: "State", cell: policyState },
  {
    title: "What it would do now, and why",
    wide: true,
    cell: explanationOf,
  },
];

const settingsOf = (planning) => [
  ["Split above", format.bytes(planning.splitBytes)],
  ["Merge below", format.bytes(planning.mergeBytes)],
  ["Plans at a time", format.count(planning.plansMax)],
  ["Copy rate of a node", `${format.bytes(planning.copyBytesPerS)}/s`],
  ["Replace a node after", format.duration(planning.replaceAfterMs)],
  ["Busy and idle load", `${planning.busyPercent}% and ${planning.idlePercent}%`],
  ["Allowed imbalance", `${planning.skewPercent}%`],
];

function Planner({ status }) {
  const everyMs = status.plans ? RUNNING_PLANS_MS : PLANS_MS;
  const plans = useCall("Placement/ListPlans", { ended: true, limit: PLANS_MAX }, { everyMs });
  const explanation = useCall("Placement/ExplainPlanning", {}, { everyMs: EXPLAIN_MS });
  const planning = useCall("Placement/GetPlanning", {}, { everyMs: EXPLAIN_MS }).data?.planning;
  const running = plans.data?.plans?.find((plan) => CAN_BE_CANCELLED.has(plan.phase));
  const commands = [
    running && [`Cancel plan ${running.id}`, `plan cancel ${running.id}`],
    planning?.paused
      ? ["Resume all policies", "plan resume --all"]
      : ["Stop all automatic changes", "plan pause --all"],
    ["Show or set the planner's limits", "plan limits"],
  ];
  const policies = (answer) =>
    html`<div class="policies"><${Table} label="Policies" columns=${POLICY_COLUMNS} rows=${policiesOf(answer, planning)} /></div>`;
  const empty = html`<${Empty} icon="plans" title="No plans yet">
    The planner splits, merges and moves shards when they grow or a node changes.
  <//>`;
  const age = explanation.at && html`<span class="muted small">Asked <${Time} ms=${explanation.at} /></span>`;
  return html`
    <${Card} title="Splits, merges and moves" flush>
      <${Loaded} query=${plans}>${(answer) => html`<${PlanTable} plans=${answer.plans} knownMs=${plans.at} empty=${empty} />`}<//>
    <//>
    <${Card} title="The planner" actions=${age} flush><${Loaded} query=${explanation}>${policies}<//><//>
    ${planning && html`<${Card} title="Its limits"><${Facts} items=${settingsOf(planning)} /><//>`}
    <${Commands} items=${commands} />
  `;
}

/** Without the placement leader there is no list and no planner, but the status has the plans that were running. */
function Halted({ status }) {
  const empty = html`<${Empty} icon="pause" title="No plan is known to be running">
    The planner and the list of ended plans return with the placement leader.
  <//>`;
  const knownMs = status.gatheredMs - format.number(status.placementAgeMs);
  return html`
    <${PlacementProblem} status=${status} what="Plans" />
    <${Card} title="Running plans" flush><${PlanTable} plans=${status.plans} knownMs=${knownMs} empty=${empty} /><//>
  `;
}

function content(status) {
  if (!mayMonitor(status)) return html`<${NeedsMonitor} what="plans" />`;
  return html`<${status.placementProblem ? Halted : Planner} status=${status} />`;
}

export function PlansPage() {
  return html`<${Page} title="Plans" description="How the cluster rearranges its shards, and why.">
    <${Loaded} query=${useStatus()}>${content}<//>
  <//>`;
}
