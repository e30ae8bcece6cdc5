// The dialogs that change, add, unset or reset one setting. They write only if `desired` is what the user has seen.
import {
  ApiError,
  Button,
  Choice,
  Confirm,
  call,
  change,
  Dialog,
  Field,
  html,
  Message,
  Notice,
  randomId,
  refused,
  Sentence,
  Text,
  useRef,
  useState,
} from "../../kit.js";
import { Path, Value } from "./cells.js";
import { fieldsOf, patchOf, pointerOf, valueAt } from "./json.js";
import { Preview } from "./preview.js";
import { peek } from "./stored.js";
import { draftOf, valueOfDraft } from "./values.js";

const TYPES = [
  { value: "text", label: "Text" },
  { value: "number", label: "Number" },
  { value: "boolean", label: "Boolean" },
  { value: "json", label: "JSON" },
];
const UNSET = { value: "unset", label: "Not set" };
const BOOLEANS = ["true", "false"].map((value) => ({ value, label: value }));

/** A revision of 0 also fits a device that does not exist, and the update would create it again. */
async function checkExists({ namespace, device }) {
  const { item } = await peek(namespace, device, undefined, { keysOnly: true }).catch((error) => {
    throw refused(error.code, error.message);
  });
  if (!item) throw refused("not_found", "There is no such device any more.");
}

/**
 * Returns a function that sends an update, and returns the document after it. After an unknown outcome it retries the
 * request with the same id.
 */
function useUpdate() {
  const unsettled = useRef(null);
  return async (request) => {
    const content = JSON.stringify(request);
    const earlier = unsettled.current?.content === content ? unsettled.current : null;
    const attempt = earlier ?? { content, requestId: randomId(), at: Date.now() };
    const waitedMs = earlier ? Math.max(1, Date.now() - earlier.at) : 0;
    try {
      if (request.ifRevision === "0") await checkExists(request);
      const sent = { ...request, requestId: attempt.requestId, waitedMs, withDocuments: true };
      return (await change("Devices/Update", sent)).current;
    } catch (error) {
      if (error.isOutcomeUnknown) unsettled.current = attempt;
      else if (unsettled.current) {
        // A refusal says nothing about the earlier attempt, and may even be caused by it.
        throw new ApiError(error.code, error.message, { ...error.detail, outcome: "OUTCOME_UNKNOWN" });
      }
      throw error;
    }
  };
}

function ValueInput({ draft, setDraft, isSet, autofocus, error }) {
  const { type, text } = draft;
  const setText = (changed) => setDraft({ type, text: changed });
  const isTyped = type !== "boolean" && type !== "unset";
  const message = error && html`<${Message} value=${error} />`;
  return html`
    <div><${Choice} label="Type" value=${type} options=${isSet ? [...TYPES, UNSET] : TYPES}
      onChange=${(changed) => setDraft({ type: changed, text })} /></div>
    ${type === "boolean" && html`<div><${Choice} label="Value" value=${String(text === "true")} options=${BOOLEANS} onChange=${setText} /></div>`}
    ${!isTyped && error && html`<p class="toned tone-bad" role="alert">${message}</p>`}
    ${
      isTyped &&
      html`<${Field} label="Value" mono autofocus=${autofocus} rows=${type === "json" ? 5 : undefined} value=${text}
        onInput=${setText} error=${message} />`
    }
  `;
}

/** What has happened since the dialog was opened, perhaps by an attempt whose answer was lost. */
function Meanwhile({ found, isOld, seen, pointer, json, onCompare }) {
  if (!found) return html`<${Notice} tone="warn" title="The device has been deleted meanwhile" />`;
  const [before, now] = [seen, found.desired].map((section) => fieldsOf(section?.json).get(pointer) ?? "null");
  if (now === json && before !== json) {
    if (isOld) return html`<${Notice} tone="warn" title="The setting was as you want it when it was last read" />`;
    return html`<${Notice} tone="ok" title="The setting is as you want it now" />`;
  }
  return html`<${Notice} tone="warn" title="The settings have changed meanwhile">
    <button type="button" class="link" onClick=${onCompare}>Compare with the new ones</button>
  <//>`;
}

/** `found` is the live document, unless it `isOld`. Without `pointer` the user names a new setting. */
export function SettingDialog({ namespace, device, found, isOld, pointer: given, onChanged, onClose }) {
  const desired = found?.desired;
  const [seen, setSeen] = useState(desired);
  const fields = fieldsOf(seen?.json);
  const [path, setPath] = useState("");
  const [isSet] = useState(fields.has(given));
  const [draft, setDraft] = useState(() =>
    draftOf(fields.get(given) ?? fieldsOf(found?.reported?.json).get(given) ?? '""'),
  );
  const [refusal, setRefusal] = useState({});
  const update = useUpdate();

  const pointer = given ?? pointerOf(path);
  const { json, problem } = valueOfDraft(draft);
  const unsets = draft.type === "unset";
  const isComplete = json !== undefined && (given !== undefined || !/\/(\/|$)/.test(pointer));
  const patch = isComplete ? patchOf(pointer, json) : "";
  const isOutdated = !found || desired.revision !== seen?.revision;

  const save = async () => {
    const replacePaths = json.startsWith("{") ? [`desired${pointer}`] : [];
    const resend = fields.get(pointer) === json;
    const ifRevision = seen?.revision ?? "0";
    let written;
    try {
      written = await update({ namespace, device, desired: patch, replacePaths, resend, ifRevision });
    } catch (error) {
      if (error.isOutcomeUnknown) throw error;
      if (error.reason === "CONDITION_FAILED") {
        throw new ApiError(error.code, "The settings were changed after you had opened this dialog.", error.detail);
      }
      if (unsets || error.reason !== "INVALID" || !error.detail.field?.startsWith("desired")) throw error;
      setRefusal({ patch, message: error.message });
      throw new ApiError(error.code, "The cluster has refused this value.", error.detail);
    } finally {
      onChanged(written);
    }
  };

  const error = problem ?? (refusal.patch === patch ? refusal.message : undefined);
  return html`<${Confirm} title=${isSet ? "Change a setting" : "Add a setting"}
    action=${unsets ? "Unset" : "Save"} kind=${unsets ? "danger" : "primary"}
    disabled=${!isComplete || !found} onConfirm=${save} onClose=${onClose}>
    <p class="muted">${given && html`<${Path} pointer=${given} /> of `}<${Text} value=${device} /></p>
    ${
      given === undefined &&
      html`<${Field} label="Name" mono autofocus value=${path} onInput=${setPath}
        hint="A slash leads to an inner field, as in net/mtu. A dot is part of the name." />`
    }
    <${ValueInput} draft=${draft} setDraft=${setDraft} isSet=${isSet}
      autofocus=${Boolean(given)} error=${error} />
    ${isComplete && html`<${Preview} desired=${fields} found=${found} pointer=${pointer} json=${json} />`}
    ${
      isOutdated &&
      html`<${Meanwhile} found=${found} isOld=${isOld} seen=${seen} pointer=${pointer} json=${json}
      onCompare=${() => setSeen(desired)} />`
    }
  <//>`;
}

const defaultAt = (found, pointer) => found?.defaults?.find((each) => each.path === pointer);
const isSameDefault = (one, other) => one?.value === other?.value && one?.group === other?.group;

/** A group's change of a default that does not apply leaves the revision as it is, so no condition would notice it. */
async function checkDefault({ namespace, device, pointer, seen }) {
  const { document } = await call("Devices/Get", { namespace, device }).catch((error) => {
    throw refused(error.code, error.message);
  });
  if (document && !isSameDefault(defaultAt(document, pointer), seen)) {
    throw refused("aborted", "The default was changed after you had opened this dialog.");
  }
}

/** The group may change in the instant after the check, and the schema may withhold a default. */
function OtherResult({ found, seen, pointer, onClose }) {
  const [before, now] = [seen, found].map((each) => valueAt(each.desired?.json, pointer));
  const hasChanged = !isSameDefault(defaultAt(found, pointer), defaultAt(seen, pointer));
  const cause = hasChanged ? "the default was changed at the same moment" : "another value applies in its place";
  const why = defaultAt(found, pointer)?.problem ?? cause;
  return html`<${Dialog} title="The reset had another result" onClose=${onClose}>
    <div class="stack">
      <p class="muted"><${Path} pointer=${pointer} /> of <${Text} value=${found.device} /></p>
      <div class="preview">
        <p><span class="preview-label muted">Was</span> <${Value} json=${before} /></p>
        <p><span class="preview-label muted">Now</span> <${Value} json=${now} /></p>
      </div>
      <${Notice} tone="warn" title="This is not the value that was shown"><${Sentence} value=${why} /><//>
      <div class="dialog-buttons"><${Button} onClick=${onClose}>OK<//></div>
    </div>
  <//>`;
}

/** The node may spell a default in another way than the same value in `desired`, as with 1e22. */
function hasDefault(found, pointer, groupDefault) {
  const present = defaultAt(found, pointer);
  if (present?.applies && present.value === groupDefault?.value) return true;
  return valueAt(found.desired?.json, pointer) === groupDefault?.value;
}

/** Gives a field back to the device's groups. `found` is the live document. */
export function ResetDialog({ namespace, device, found, pointer, onChanged, onClose }) {
  const [seen, setSeen] = useState(found);
  const update = useUpdate();
  const groupDefault = defaultAt(seen, pointer);
  const [surprise, setSurprise] = useState();
  const isAsShown = useRef(true);
  // A value in the place of an object covers the defaults inside it, and can only be reset as a whole.
  const covers = ([each, json]) => pointer.startsWith(`${each}/`) && json !== "{}";
  const [outer, outerJson] = [...fieldsOf(seen.desired?.json)].find(covers) ?? [];
  const reset = async () => {
    let written;
    try {
      await checkDefault({ namespace, device, pointer, seen: groupDefault });
      const ifRevision = seen.desired?.revision ?? "0";
      written = await update({ namespace, device, resetPaths: [outer ?? pointer], ifRevision });
    } catch (error) {
      if (error.isOutcomeUnknown || error.reason !== "CONDITION_FAILED") throw error;
      throw new ApiError(error.code, "The settings were changed after you had opened this dialog.", error.detail);
    } finally {
      onChanged(written);
    }
    isAsShown.current = hasDefault(written, pointer, groupDefault);
    if (!isAsShown.current) setSurprise(written);
  };
  if (surprise) return html`<${OtherResult} found=${surprise} seen=${seen} pointer=${pointer} onClose=${onClose} />`;
  const hasOtherDefault = found && !isSameDefault(defaultAt(found, pointer), groupDefault);
  const isOutdated = hasOtherDefault || (found && found.desired?.revision !== seen.desired?.revision);
  const effect = groupDefault
    ? html`The device follows the default of the group <${Text} value=${groupDefault.group} /> again.`
    : "No group of the device has a default for it now, so the device loses this setting.";
  return html`<${Confirm} title="Reset a setting" action="Reset" kind=${groupDefault ? "primary" : "danger"}
    disabled=${!found || hasOtherDefault} onConfirm=${reset} onClose=${() => isAsShown.current && onClose()}>
    <p class="muted"><${Path} pointer=${pointer} /> of <${Text} value=${device} /></p>
    <div class="preview">
      <p><span class="preview-label muted">Now</span> <${Value} json=${valueAt(seen.desired?.json, pointer)} /></p>
      <p><span class="preview-label muted">New</span> <${Value} json=${groupDefault?.value} /></p>
    </div>
    <p>${effect}</p>
    ${outer && html`<p>This resets all of <${Path} pointer=${outer} />, which is <${Value} json=${outerJson} /> now.</p>`}
    ${
      isOutdated &&
      html`<${Notice} tone="warn" title="The ${hasOtherDefault ? "default has" : "settings have"} changed meanwhile">
        <button type="button" class="link" onClick=${() => setSeen(found)}>Show what a reset does now</button>
      <//>`
    }
  <//>`;
}
