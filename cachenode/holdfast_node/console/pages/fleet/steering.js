// The buttons that pause, resume, abort and undo a rollout.
import { ChangeButton, Confirm, change, html, Notice, plain, refused, useState } from "../../kit.js";

// For the change of a group, `groupEffect` takes the place of `effect`, and `standingEffect` that of both once it stands.
const ACTIONS = [
  {
    name: "Pause",
    icon: "pause",
    states: ["running"],
    effect: "No further devices are written or judged. Those that were written still fetch the change.",
    standingEffect: "No further members are rewritten. Each still gets the change when it syncs or is written.",
  },
  {
    name: "Resume",
    icon: "play",
    states: ["paused"],
    effect: "Further devices get the change.",
    standingEffect: "Further members are rewritten.",
  },
  {
    name: "Abort",
    icon: "stop",
    kind: "danger",
    states: ["running", "paused"],
    effect: "It ends for good. Devices that have fetched the change keep it. The others never get it.",
    confirmingEffect:
      "It has already aborted by itself. This confirms that, and ends its finding and its alert. " +
      "Devices that have fetched the change keep it, and you can still undo it.",
  },
  {
    name: "Undo",
    icon: "undo",
    kind: "danger",
    states: ["running", "standing", "paused", "aborting", "aborted", "done"],
    effect:
      "It ends for good, and each device that it has changed gets its own earlier values, without stages. " +
      "A setting that was changed again since then stays.",
    groupEffect:
      "The group loses this change at once, without stages, and its members with it. " +
      "Their own values stay, and so do the group's later changes.",
  },
];

/** An abort leaves a change that stands as it is. After an automatic abort, it tells the cluster that this is known. */
function isOffered(action, { state, stands, needsDecision }) {
  if (action.name === "Abort" && (stands || needsDecision)) return !stands;
  return action.states.includes(state);
}

const effectOf = (action, { plan, stands, needsDecision }) =>
  (needsDecision && action.confirmingEffect) ||
  (stands && action.standingEffect) ||
  (plan.standing && action.groupEffect) ||
  action.effect;

export function Steering({ rollout, onChanged }) {
  const [asked, setAsked] = useState(null);
  const { namespace, name, state } = rollout;
  const confirm = async () => {
    const action = `ACTION_${asked.name.toUpperCase()}`;
    const request = { namespace, name, action, ifCreatedMs: asked.createdMs };
    const answer = await change("Rollouts/Change", request).finally(onChanged);
    // The call also succeeds if the change has come to stand in the meantime.
    if (asked.name === "Abort" && answer.rollout.stands) {
      throw refused("aborted", "The change had already passed its last stage, and stands. Only an undo takes it back.");
    }
  };
  // Another tab, the worker, or an attempt whose answer was lost may have changed it while the dialog is open.
  const isReplaced = asked?.createdMs !== rollout.createdMs;
  const isOutdated = isReplaced || !isOffered(asked, rollout);
  const progress = rollout.stands && state === "running" ? "Its change stands now" : `It is ${plain(state)} now`;
  const news = isReplaced ? "Another rollout has this name now" : progress;
  // Without keys, Resume takes the place of Pause and keeps its focus.
  const button = (action) =>
    html`<${ChangeButton} icon=${action.icon} onClick=${() => setAsked({ ...action, createdMs: rollout.createdMs })}>${action.name}<//>`;
  return html`
    ${ACTIONS.filter((action) => isOffered(action, rollout)).map(button)}
    ${
      asked &&
      html`<${Confirm} title="${asked.name} ${plain(name)}?" action=${asked.name} kind=${asked.kind}
        disabled=${isOutdated} onConfirm=${confirm} onClose=${() => setAsked(null)}>
        <p>${effectOf(asked, rollout)}</p>
        ${isOutdated && html`<${Notice} tone="warn" title=${news} />`}
      <//>`
    }
  `;
}
