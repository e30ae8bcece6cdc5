// One rollout as it spreads.
import {
  Badge,
  Bar,
  Card,
  Chart,
  call,
  Empty,
  Facts,
  format,
  href,
  html,
  Loaded,
  Message,
  Notice,
  Page,
  Progress,
  Select,
  Sentence,
  Stat,
  Stats,
  Table,
  Text,
  Time,
  useCall,
  useHistory,
  useRef,
  useState,
} from "../../kit.js";
import { DeviceLink, GroupName, Path, Value } from "./cells.js";
import { fieldsOf } from "./json.js";
import { Scanned, useList, useScan } from "./scan.js";
import { Steering } from "./steering.js";

const ROLLOUT_MS = 1000;
const LISTED_PAUSE_MS = 50;
// An aborted rollout lists its failed devices by itself, for so long.
const UNASKED_SURVEY_MS = 1000;
const SERIES = [
  { label: "Allowed", field: "allowed", tone: "neutral" },
  { label: "Unknown", field: "unknown", tone: "info" },
  { label: "Good", field: "good", tone: "ok" },
  { label: "Bad", field: "bad", tone: "bad" },
];
const ACTIVE_STATES = ["running", "paused", "aborting", "undoing"];
const STATE_TONES = {
  running: "info",
  standing: "ok",
  done: "ok",
  paused: "warn",
  undoing: "warn",
  aborting: "bad",
  aborted: "bad",
};
// In the order of the bar.
const VERDICT_TONES = { good: "ok", bad: "bad", unknown: "info", overridden: "6", waiting: "neutral" };

/** Polls the rollouts of all namespaces that the user administers. */
export const useRollouts = () => useList("Rollouts/List", { allNamespaces: true }, "rollouts", LISTED_PAUSE_MS);

/** Whether its verdicts judge the undo, and no longer the change. */
export const isUndo = ({ state }) => state === "undoing" || state === "undone";

const keptOf = (rollout) => format.number(rollout.counts?.kept);

/** "Done" or "undone" alone would hide the devices that still run a value. */
export function State({ rollout }) {
  const kept = keptOf(rollout);
  return html`<${Badge} tone=${STATE_TONES[rollout.state]}><${Text} value=${rollout.state} /><//>
    ${kept > 0 && html` <${Badge} tone="bad">${format.count(kept)} kept<//>`}`;
}

/** How many members of a group have a change that stands in their documents. */
function Rewritten({ rollout }) {
  const { all } = figuresOf(rollout);
  const done = all - format.number(rollout.counts?.waiting);
  const when = rollout.state === "standing" && !rollout.recounted ? " when it ended" : "";
  if (all === 0) return html`<span class="muted">No members to rewrite${when}</span>`;
  return html`<${Progress} label="Members rewritten" value=${done} max=${all} tone=${done < all ? "info" : "ok"}>
    ${format.count(done)} of ${format.count(all)} rewritten${when}
  <//>`;
}

export function Outcomes({ rollout, legend }) {
  if (rollout.stands) return html`<${Rewritten} rollout=${rollout} />`;
  const figures = figuresOf(rollout);
  const parts = Object.entries(VERDICT_TONES)
    .map(([verdict, tone]) => ({ label: format.capitalized(verdict), tone, value: figures[verdict] }))
    .filter((part) => part.value > 0);
  return html`
    ${isUndo(rollout) && html`<p class="small muted">Verdicts of the undo</p>`}
    <${Bar} label="Devices by verdict" parts=${parts} total=${figures.all} legend=${legend} />
  `;
}

export function figuresOf({ counts = {}, verdicts = {}, limit, total }) {
  // `total` is that of the start. Devices come and go, so the outcomes are added up, as the command line does.
  const all = format.sum(Object.values(counts));
  const isLastStage = format.number(limit) >= format.number(total);
  return {
    all,
    allowed: isLastStage ? all : format.number(limit),
    ...Object.fromEntries(Object.keys(VERDICT_TONES).map((verdict) => [verdict, format.number(verdicts[verdict])])),
  };
}

function Kept({ rollout }) {
  const kept = keptOf(rollout);
  const title = `${format.plural(kept, "device")} may still run a value that was taken back`;
  const when = ACTIVE_STATES.includes(rollout.state) ? "" : "They were counted when the rollout ended. ";
  return html`<${Notice} tone="bad" title=${title}>${when}Those that are left are bad or unknown below.<//>`;
}

/** The steps of the line "Allowed" are the stages. */
function Spread({ query }) {
  const { rollout } = query.data;
  const { all, allowed, good, bad, unknown } = figuresOf(rollout);
  const points = useHistory(query, (answer) => figuresOf(answer.rollout));
  // The chart stays when the rollout ends, to show how it did.
  const wasActive = useRef(false);
  const isActive = ACTIVE_STATES.includes(rollout.state);
  wasActive.current ||= isActive;
  const waiting = rollout.waitsFor && html`It waits for <${Message} value=${rollout.waitsFor} />.`;
  const stage = `${rollout.stage === 1 ? "canary, " : ""}up to ${format.plural(allowed, "device")}`;
  const isOfUndo = isUndo(rollout);
  const label = (verdict) => (isOfUndo ? `${verdict} after the undo` : verdict);
  const meaning = isOfUndo ? " A good device has its earlier values again, or never had the change." : "";
  const limit = !isOfUndo && `aborts above ${rollout.plan.maxFailuresPercent}%`;
  const when = rollout.recounted ? "at present" : "when it ended";
  return html`
    <${Stats}>
      ${!isOfUndo && html`<${Stat} label="Stage" value=${format.count(rollout.stage)} hint=${stage} />`}
      <${Stat} label=${label("Good")} value=${format.count(good)} hint="of ${format.plural(all, "device")}" />
      <${Stat} label=${label("Unknown")} value=${format.count(unknown)} hint=${isActive ? "not judged yet" : when} />
      <${Stat} label=${label("Bad")} value=${format.count(bad)} tone=${bad > 0 && "bad"} hint=${isActive ? limit : when} />
    <//>
    <${Card} title="Progress" description=${[isActive ? waiting : `The verdicts ${when}.`, meaning]}>
      <${Outcomes} rollout=${rollout} />
      ${wasActive.current && !isOfUndo && html`<${Chart} label="Devices over time" points=${points} series=${SERIES} />`}
    <//>
  `;
}

function Standing({ rollout }) {
  const description =
    rollout.state === "standing"
      ? "The rollout has ended. The group keeps its change, also for devices that join later."
      : "Every member gets it when it syncs. Those who only read a member see it once that is rewritten.";
  return html`<${Card} title="The change stands" description=${description}><${Rewritten} rollout=${rollout} /><//>`;
}

function selectionOf({ prefix, labels = {}, where = [], differs, silentMs, defaultProblems } = {}) {
  const parts = [
    prefix && `name begins with ${prefix}`,
    ...Object.entries(labels).map(([name, value]) => `label ${name}=${value}`),
    ...where,
    differs && "differs",
    defaultProblems && "default problems",
    silentMs && `silent for ${format.duration(silentMs)}`,
  ].filter(Boolean);
  return parts.map((part) => html`, <${Text} value=${part} />`);
}

function afterSoak({ heardAgain, muteFirmware }) {
  if (heardAgain) return ", then heard again";
  return muteFirmware ? ", and silence counts as good" : "";
}

function Plan({ rollout: { namespace, plan, total } }) {
  const setting = ([pointer, json]) =>
    html`<p><${Path} pointer=${pointer} /> = <${Value} json=${json} absent="removed" /></p>`;
  const stages = [
    ["Canary", plan.canaryDevices ? format.plural(plan.canaryDevices, "device") : `${plan.canaryPercent}%`],
    ["Growth", `${plan.growth} times a stage`],
    ["Aborts above", `${plan.maxFailuresPercent}% bad`],
    ["Deadline", format.duration(plan.deadlineMs)],
    ["Soak time", `${format.duration(plan.soakMs)}${afterSoak(plan)}`],
  ];
  const facts = [
    ["Selection", [format.plural(total, "device"), " at the start", selectionOf(plan.selection)]],
    plan.priority !== undefined && ["Priority", String(plan.priority)],
    ["Rate", `${plan.rate >= 1 ? format.count(plan.rate) : plan.rate} devices/s`],
    ...(plan.standing && plan.canaryPercent === 100 ? [["Stages", "none"]] : stages),
  ];
  const fields = [...fieldsOf(plan.desired)];
  const group = plan.group ? html`<${GroupName} namespace=${namespace} name=${plan.group} />` : "a group";
  return html`<${Card} title="Change" description=${plan.standing && html`Of the values of ${group}.`}>
    ${fields.length > 0 && html`<div class="preview">${fields.map(setting)}</div>`}
    <${Facts} items=${facts} />
  <//>`;
}

function Surveyed({ rollout, verdict, patienceMs }) {
  const { namespace, name, state, counts, plan } = rollout;
  // Only devices that were written have the other verdicts, unless some were refused, or a group's change has stood.
  const mayHaveStood = plan.standing && isUndo(rollout);
  const onlyMarked = !["waiting", "overridden"].includes(verdict) && !counts?.refused && !mayHaveStood;
  const load = async (page, signal) => {
    const request = { namespace, name, outcomes: [verdict], onlyMarked, page, limit: 50 };
    const answer = await call("Rollouts/Survey", request, { signal });
    return { items: answer.devices ?? [], next: answer.next };
  };
  const scan = useScan(load, [namespace, name, verdict, state, onlyMarked], { patienceMs });
  const columns = [
    { title: "Device", cell: (row) => html`<${DeviceLink} namespace=${namespace} device=${row.device} />` },
    { title: "Why", wide: true, cell: (row) => row.detail && html`<${Message} value=${row.detail} />` },
  ];
  return html`<${Scanned} scan=${scan} summary=${format.plural(scan.items.length, "device")}
    empty=${html`<${Empty} title="No device is ${verdict} now" />`}>
    <${Table} label="Devices" columns=${columns} rows=${scan.items} rowKey=${(row) => row.device} pageRows=${Infinity} />
  <//>`;
}

/** A survey may examine the whole fleet. So it runs on request, and by itself only if devices need attention. */
function Devices({ rollout }) {
  const [chosen, setChosen] = useState("");
  const options = [
    { value: "", label: "Choose a verdict" },
    ...Object.keys(VERDICT_TONES).map((value) => ({ value, label: value })),
  ];
  const hasFailures = rollout.reason && !isUndo(rollout);
  const worst = hasFailures || figuresOf(rollout).bad > 0 ? "bad" : "unknown";
  const shown = chosen || (hasFailures || keptOf(rollout) > 0 ? worst : rollout.awaited ? "unknown" : "");
  const select = html`<${Select} label="Verdict" hideLabel value=${shown} options=${options} onChange=${setChosen} />`;
  const remark = ACTIVE_STATES.includes(rollout.state) ? "" : " It may have changed since the rollout ended.";
  const description = `By their present verdict${isUndo(rollout) ? " of the undo" : ""}.${remark}`;
  return html`<${Card} title="Devices" description=${shown && description} actions=${select} flush>
    ${
      shown
        ? html`<${Surveyed} rollout=${rollout} verdict=${shown}
            patienceMs=${chosen ? undefined : UNASKED_SURVEY_MS} />`
        : html`<p class="table-footer muted">Choose a verdict to see which devices have it, and why.</p>`
    }
  <//>`;
}

function Aborted({ rollout }) {
  const reason = html`<${Message} value=${rollout.reason} />.`;
  if (isUndo(rollout)) {
    return html`<${Notice} title="Before the undo, it had aborted by itself">
      ${reason} That was the verdict on the change. The figures below judge the undo.
    <//>`;
  }
  return html`<${Notice} tone="bad" title="It has aborted by itself">
    ${reason} The devices that have fetched the change keep it until you undo it.
    ${rollout.needsDecision && " To leave it at that, press Abort."}
  <//>`;
}

export function Rollout({ namespace, name }) {
  const query = useCall("Rollouts/Get", { namespace, name }, { everyMs: ROLLOUT_MS });
  const rollout = query.data?.rollout;
  const content = () => html`
    ${keptOf(rollout) > 0 && html`<${Kept} rollout=${rollout} />`}
    ${rollout.reason && html`<${Aborted} rollout=${rollout} />`}
    ${rollout.problem && html`<${Notice} tone="warn" title="It makes no progress"><${Sentence} value=${rollout.problem} /><//>`}
    ${rollout.stands ? html`<${Standing} rollout=${rollout} />` : html`<${Spread} query=${query} />`}
    <${Plan} rollout=${rollout} />
    ${!rollout.stands && html`<${Devices} rollout=${rollout} />`}
  `;
  return html`<${Page} title=${html`<${Text} value=${name} />`} parent=${{ label: "Rollouts", href: href("rollouts") }}
    badge=${rollout && !query.isOld && html`<${State} rollout=${rollout} />`}
    description=${rollout && html`Rollout in <${Text} value=${namespace} />, started <${Time} ms=${rollout.createdMs} />`}
    actions=${rollout && html`<${Steering} rollout=${rollout} onChanged=${query.refresh} />`}>
    <${Loaded} query=${query}>${content}<//>
  <//>`;
}
