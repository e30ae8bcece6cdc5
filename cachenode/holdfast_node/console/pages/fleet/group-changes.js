// The dialogs that add, change or delete a group. Each shows a dry run first, and goes on only if the group is still
// what that has found.
import {
  Button,
  Checkbox,
  Choice,
  Confirm,
  call,
  change,
  Dialog,
  Field,
  Form,
  format,
  go,
  html,
  Loading,
  Notice,
  plain,
  randomId,
  refused,
  Sentence,
  useAction,
  useLayoutEffect,
  useRef,
  useState,
} from "../../kit.js";
import { Path, Value } from "./cells.js";
import { fieldsOf, indented, isJson } from "./json.js";
import { valueOfDraft } from "./values.js";

// These calls examine all members, also in a dry run.
const EXAMINING = { timeoutMs: 600_000 };
const PRIORITY_MAX = 2 ** 31 - 1;
const PACES = [
  { value: "stages", label: "In stages" },
  { value: "once", label: "At once" },
];

const apply = (request) => change("Groups/Apply", request, EXAMINING);
const remove = (request) => change("Groups/Delete", request, EXAMINING);
/** It stores nothing, so it also works if the console has locked itself while the user was typing. */
const dryRun = (method, request) => call(method, { ...request, dryRun: true }, EXAMINING);

/** Undefined: there is no such group. */
export async function readGroup(namespace, name, signal) {
  try {
    return (await call("Groups/Get", { namespace, name }, { signal })).group;
  } catch (error) {
    if (error.reason === "INVALID" && error.detail.field === "name") return undefined;
    throw error;
  }
}

const contentOf = (group) => JSON.stringify([group?.values, group?.priority, group?.selection]);

/** Returns a function that sends a request with one id, unless the group has changed since the dry run. */
function useReviewedChange(namespace, { name, before }) {
  const attempt = useRef({ requestId: randomId() });
  return async (send, request) => {
    // An attempt whose answer was lost may be what has changed the group.
    if (!attempt.current.isInDoubt) {
      const present = await readGroup(namespace, name).catch((error) => {
        throw refused(error.code, error.message);
      });
      if (contentOf(present) !== contentOf(before)) {
        throw refused("aborted", "The group has changed meanwhile. Cancel, and look at the difference again.");
      }
    }
    try {
      return await send({ ...request, requestId: attempt.current.requestId });
    } catch (error) {
      attempt.current.isInDoubt ||= error.isOutcomeUnknown;
      throw error;
    }
  };
}

/** Lists the fields and the priority that differ. */
function Difference({ before, after }) {
  const [old, fresh] = [before, after].map((group) => fieldsOf(group?.values));
  const pointers = [...new Set([...old.keys(), ...fresh.keys()])].filter((each) => old.get(each) !== fresh.get(each));
  const line = (pointer) => html`<p>
    <${Path} pointer=${pointer} />: <${Value} json=${old.get(pointer)} />${" → "}
    <${Value} json=${fresh.get(pointer)} absent="removed" />
  </p>`;
  const [from, to] = [before, after].map((group) => group?.priority ?? 0);
  return html`<div class="preview difference" role="group" aria-label="Difference" tabindex="0">
    ${after && from !== to && html`<p>Priority: ${before && `${from} → `}${to}</p>`}
    ${pointers.sort().map(line)}
  </div>`;
}

// ---- adding and changing ----

function valuesOf(text) {
  if (!isJson(text) || !text.trim().startsWith("{")) return { problem: 'Write a JSON object, such as {"tz": "UTC"}.' };
  if ([...fieldsOf(text).values()].includes("null")) return { problem: "A default cannot be null. Leave it out." };
  return valueOfDraft({ type: "json", text });
}

function labelsOf(text) {
  const lines = text.split("\n").filter((line) => line.trim());
  const pairs = lines.map((line) => /^([^=]+)=(.*)$/.exec(line)?.slice(1, 3));
  if (pairs.includes(undefined)) return { problem: "Write each label on its own line, as in site=oslo." };
  const labels = Object.fromEntries(pairs.map((pair) => pair.map((part) => part.trim())));
  return Object.keys(labels).length < pairs.length ? { problem: "A label can have only one value." } : { labels };
}

/** `{problems}` by the fields of a draft, and without any the `wanted` DeviceGroup. `group` is absent for a new one. */
function checked(draft, group) {
  const values = valuesOf(draft.values);
  const { labels, problem } = draft.allDevices ? {} : labelsOf(draft.labels);
  const priority = Number(draft.priority);
  const isPriority = /^-?\d+$/.test(draft.priority.trim()) && Math.abs(priority) <= PRIORITY_MAX;
  const problems = { values: values.problem, labels: problem, priority: !isPriority && "Write a number, such as 10." };
  if (Object.values(problems).some(Boolean)) return { problems };
  const chosen = draft.allDevices ? { allDevices: true } : { selection: { prefix: draft.prefix, labels } };
  const { name, selection, allDevices } = group ?? { name: draft.name.trim(), ...chosen };
  return { problems, wanted: { name, selection, allDevices, priority, values: values.json } };
}

function Inputs({ draft, setDraft, problems, isNew }) {
  const bound = (name) => ({
    value: draft[name],
    error: problems[name],
    onInput: (text) => setDraft({ ...draft, [name]: text }),
  });
  const selection = html`
    <${Field} label="Name" mono autofocus ...${bound("name")} />
    <${Checkbox} label="All devices are members" checked=${draft.allDevices}
      onChange=${(allDevices) => setDraft({ ...draft, allDevices })} />
    ${
      !draft.allDevices &&
      html`<${Field} label="Prefix of the members' names" mono ...${bound("prefix")} />
      <${Field} label="Labels of the members" mono rows="2" placeholder="site=oslo" ...${bound("labels")}
        hint="One on each line. The prefix and the labels cannot be changed later." />`
    }
  `;
  return html`
    ${isNew && selection}
    <${Field} label="Values" mono rows=${isNew ? 4 : 10} autofocus=${!isNew} ...${bound("values")}
      hint="A JSON object. The group loses the values that are not in it." />
    <${Field} label="Priority" inputmode="numeric" ...${bound("priority")}
      hint="If two groups have a field, the higher one wins. It can be changed only at once." />
    <div><${Choice} label="Pace" value=${draft.pace} options=${PACES}
      onChange=${(pace) => setDraft({ ...draft, pace })} /></div>
  `;
}

function effectOf({ name, state, total, plan }) {
  if (state !== "planned") return `The rollout ${plain(name)} is already trying this change.`;
  const members = format.plural(total, "member");
  if (!format.number(total)) return "It has no members now, so the change counts at once.";
  if (plan.canaryPercent === 100) return `The change counts at once for ${members}. Nothing is judged.`;
  const canary = `${plan.canaryPercent}% of ${members}`;
  return `A rollout tries the change on ${canary}, then on more. It aborts if over ${plan.maxFailuresPercent}% are bad.`;
}

/** `opened` is the group as it was when the user began. */
function Review({ request, difference, opened, onChanged, onBack, onClose }) {
  const { namespace } = request;
  const send = useReviewedChange(namespace, difference);
  const isDone = useRef(false);
  const confirm = async () => {
    await send(apply, request).finally(onChanged);
    isDone.current = true;
    if (!opened) go("groups", { namespace, name: difference.name });
  };
  return html`<${Confirm} title="${difference.before ? "Change" : "Add"} ${plain(difference.name)}?" action="Apply"
    onConfirm=${confirm} onClose=${() => (isDone.current ? onClose() : onBack())}>
    ${
      contentOf(opened) !== contentOf(difference.before) &&
      html`<${Notice} tone="warn" title="The group has changed since you began">This would overwrite that change.<//>`
    }
    <${Difference} before=${difference.before} after=${request.groups[0]} />
    <p>${effectOf(difference.rollout)}</p>
  <//>`;
}

/** Without `group` it adds one. */
export function GroupDialog({ namespace, group, onChanged, onClose }) {
  const [draft, setDraft] = useState(() => ({
    ...{ name: "", allDevices: false, prefix: "", labels: "", pace: "stages" },
    values: indented(group?.values ?? "{}"),
    priority: String(group?.priority ?? 0),
  }));
  const [review, setReview] = useState(null);
  const { problems, wanted } = checked(draft, group);
  const compare = useAction(async () => {
    const request = { namespace, groups: [wanted], stages: draft.pace === "once" ? { canaryPercent: 100 } : {} };
    const [difference] = (await dryRun("Groups/Apply", request)).differences ?? [];
    if (!group && (!difference || difference.before)) throw new Error("A group already has this name.");
    if (!difference) throw new Error("The group already has these values and this priority.");
    setReview({ request, difference });
  });
  if (review) {
    return html`<${Review} ...${review} opened=${group} onChanged=${onChanged} onBack=${() => setReview(null)}
      onClose=${onClose} />`;
  }
  return html`<${Dialog} title=${group ? `Change ${plain(group.name)}` : "Add a group"} onClose=${onClose}>
    <${Form} onSubmit=${() => wanted && compare.run()}>
      <${Inputs} draft=${draft} setDraft=${setDraft} problems=${problems} isNew=${!group} />
      ${compare.error && html`<${Notice} tone="bad"><${Sentence} value=${compare.error.message} /><//>`}
      <div class="dialog-buttons">
        <${Button} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" kind="primary" busy=${compare.isBusy} disabled=${!wanted}>Show the difference<//>
      </div>
    <//>
  <//>`;
}

// ---- deleting ----

function Loss({ difference: { before, rollout } }) {
  const members = format.number(rollout.total);
  const who = `${format.plural(members, "member loses", "members lose")} its values at once, without stages.`;
  return html`
    <p>${members > 0 ? who : "It has no members now."}</p>
    <${Difference} before=${before} />
    <p>Own values stay, and other groups fill in. The deletion is a rollout, whose undo brings the group back.</p>
  `;
}

export function DeleteDialog({ namespace, group: { name }, onChanged, onClose }) {
  const [difference, setDifference] = useState();
  const count = useAction(async () => setDifference((await dryRun("Groups/Delete", { namespace, name })).difference));
  useLayoutEffect(() => void count.run(), []);
  const send = useReviewedChange(namespace, difference ?? {});
  const confirm = async () => {
    const answer = await send(remove, { namespace, name }).finally(onChanged);
    go("rollouts", { namespace, name: answer.difference.rollout.name });
  };
  return html`<${Confirm} title="Delete ${plain(name)}?" action="Delete" kind="danger" disabled=${!difference}
    onConfirm=${confirm} onClose=${onClose}>
    ${count.isBusy && html`<${Loading} />`}
    ${count.error && html`<${Notice} tone="bad"><${Sentence} value=${count.error.message} /><//>`}
    ${difference && html`<${Loss} difference=${difference} />`}
  <//>`;
}
