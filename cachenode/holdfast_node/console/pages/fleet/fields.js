// A device's settings beside what it has reported, and why they differ.
import {
  Badge,
  Button,
  Card,
  ChangeButton,
  Dialog,
  Empty,
  format,
  html,
  Message,
  plain,
  Table,
  Text,
  Time,
  useState,
} from "../../kit.js";
import { GroupName, Path, RolloutName, Unconfirmed, unconfirmedOf, Value } from "./cells.js";
import { fieldsOf, indented } from "./json.js";
import { useOwningTable } from "./owning-table.js";
import { typeInWords } from "./values.js";

// A device's last contact may be stored as so much earlier than it was.
const HEARD_EARLY_MS = 30_000;

/** A Map from each JSON Pointer of a section to `{json, timeMs}`. */
function stampedFields(section) {
  const times = new Map(section?.fields?.map((field) => [field.path, format.number(field.timeMs)]));
  return new Map(
    [...fieldsOf(section?.json)].map(([pointer, json]) => [pointer, { json, timeMs: times.get(pointer) }]),
  );
}

/** The settings and the defaults that do not apply, and then what is only reported. */
function rowsOf(found) {
  const [desired, reported] = [found.desired, found.reported].map(stampedFields);
  const delta = fieldsOf(found.delta);
  const unconfirmed = unconfirmedOf(found);
  const defaults = new Map(found.defaults?.map((each) => [each.path, each]));
  const pointers = new Set(
    [new Map([...desired, ...defaults]), reported].flatMap((fields) => [...fields.keys()].sort()),
  );
  return [...pointers].map((pointer) => ({
    pointer,
    desired: desired.get(pointer),
    reported: reported.get(pointer),
    differs: delta.has(pointer),
    unconfirmed: unconfirmed.get(pointer),
    rollout: found.rollouts?.[pointer],
    groupDefault: defaults.get(pointer),
    isOfRow: found.rowVersion !== undefined,
    isFallback: found.fallbacks?.includes(pointer),
    isUnset: found.unset?.some((each) => `${pointer}/`.startsWith(`${each}/`)),
  }));
}

/** What the times and types say about a setting that differs. */
function whyItDiffers({ desired, reported }, heardMs) {
  if (reported?.json === desired.json) return "not confirmed since a rollout was taken back";
  if (format.number(heardMs) + HEARD_EARLY_MS < desired.timeMs) return "no contact since it was set";
  if (!reported) return "the device does not report it";
  const [wanted, actual] = [desired.json, reported.json].map(typeInWords);
  if (wanted !== actual) return `the device reports ${actual}, not ${wanted}`;
  return reported.timeMs > desired.timeMs
    ? "the device chose its value afterwards"
    : "the device still has its old value";
}

function Stamped({ field, absent, children }) {
  return html`<${Value} json=${field?.json} absent=${absent} />
    ${field?.timeMs > 0 && html` <span class="since muted small"><${Time} ms=${field.timeMs} />${children}</span>`}`;
}

/** Who has decided a desired value. */
function Source({ namespace, row: { groupDefault, rollout, isFallback, isOfRow } }) {
  const table = useOwningTable(namespace);
  if (groupDefault?.applies) return html`default of <${GroupName} namespace=${namespace} name=${groupDefault.group} />`;
  if (isFallback) return "fallback to what it had reported";
  if (rollout) return html`by <${RolloutName} namespace=${namespace} name=${rollout} />`;
  return table && isOfRow ? "from its row" : "own value";
}

/** Whether the device has decided against its group's default, so that a reset changes something. */
const isCovered = ({ groupDefault }) => groupDefault && !groupDefault.applies && !groupDefault.problem;

/** Says why a default does not apply, or why it applies although no rule gives it. */
function DefaultRemark({ namespace, row }) {
  const { value, group, applies, problem } = row.groupDefault;
  const named = html`the default <${Value} json=${value} /> of <${GroupName} namespace=${namespace} name=${group} />`;
  return html`
    ${isCovered(row) && html`<div class="muted small">in place of ${named}</div>`}
    ${
      problem &&
      html`<div class="small toned tone-warn">${!applies && html`${named}: `}<${Message} value=${problem} /></div>`
    }
  `;
}

function Document({ found, onClose }) {
  const section = (title, json = "{}") => html`<h3>${title}</h3><${Text} block value=${indented(json)} />`;
  return html`<${Dialog} title="The document" onClose=${onClose}>
    <div class="stack tight" tabindex="0">
      ${section("Desired", found.desired?.json)}${section("Reported", found.reported?.json)}
      ${section("Delta", found.delta)}${section("Labels", found.labels?.json)}
    </div>
  <//>`;
}

/** `edit({pointer?, isReset?})` opens a dialog. It is false if the user may not write. */
export function Fields({ namespace, found, edit }) {
  const [isRaw, setRaw] = useState(false);
  const setting = (row) =>
    html`<${Stamped} field=${row.desired} absent=${row.isUnset ? "unset" : "not set"}>
      , <${Source} namespace=${namespace} row=${row} />
    <//>
    ${row.groupDefault && html`<${DefaultRemark} namespace=${namespace} row=${row} />`}`;
  const agreement = (row) =>
    row.differs
      ? html`<${Badge} tone="warn">differs<//> <span class="why muted small">${whyItDiffers(row, found.heardMs)}</span>`
      : row.unconfirmed
        ? html`<${Unconfirmed} kind=${row.unconfirmed} />`
        : row.desired && html`<${Badge} tone="ok">in sync<//>`;
  const button = (row) => {
    const { pointer, desired } = row;
    const verb = desired ? "Change" : "Set";
    const reset = html`<${ChangeButton} kind="quiet" icon="undo" label="Reset ${plain(pointer.slice(1))}"
      onClick=${() => edit({ pointer, isReset: true })}>Reset<//>`;
    return html`<div class="row-action">
      ${isCovered(row) && reset}
      <${ChangeButton} kind="quiet" icon="edit" label="${verb} ${plain(pointer.slice(1))}"
        onClick=${() => edit({ pointer })}>${verb}<//>
    </div>`;
  };
  const columns = [
    { title: "Field", cell: (row) => html`<${Path} pointer=${row.pointer} />` },
    { title: "Desired", cell: setting },
    { title: "Reported", cell: (row) => html`<${Stamped} field=${row.reported} absent="not reported" />` },
    { title: "Delta", cell: agreement, sort: (row) => Number(!row.differs) },
    edit && { title: "Action", numeric: true, cell: button },
  ];
  const actions = html`
    <${Button} onClick=${() => setRaw(true)}>Show as JSON<//>
    ${edit && html`<${ChangeButton} icon="edit" onClick=${() => edit({})}>Add a setting<//>`}
  `;
  return html`<${Card} title="Settings and state" actions=${actions} flush>
    <div class="values"><${Table} label="Fields" columns=${columns} rows=${rowsOf(found)} rowKey=${(row) => row.pointer}
      empty=${html`<${Empty} title="No settings, and no report" />`} /></div>
    ${isRaw && html`<${Document} found=${found} onClose=${() => setRaw(false)} />`}
  <//>`;
}
