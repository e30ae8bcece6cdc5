// What the change of a setting would do. Nodes take any name and type, so a slip would be stored without an error.
import { format, html, Notice, Text } from "../../kit.js";
import { Path, Value } from "./cells.js";
import { fieldsOf, overlaps, patchOf } from "./json.js";
import { typeInWords } from "./values.js";

const LINES_MAX = 8;

/** Without case, separators and an index, and without the section that other tools write first. */
const loosely = (pointer) =>
  pointer.toLowerCase().replace(/^\/(properties\.|state\.)?desired[/.]|\[\d+\]|[\s/._-]/g, "");

/** A sentence if the change looks like a slip. `replaced`: the desired fields that overlap it. */
function doubtOf({ desired, reported, replaced, pointer, json }) {
  if (json === "null") return "";
  const written = fieldsOf(patchOf(pointer, json));
  const lost = replaced.filter(([each, value]) => value !== "{}" && !written.has(each));
  if (lost.some(([each, value]) => value.startsWith("[") && pointer.startsWith(`${each}/`))) {
    return "This deletes the whole array. To change an element, change the array itself.";
  }
  if (lost.length > 0) return `This deletes ${format.plural(lost.length, "other setting")}.`;
  const known = desired.get(pointer) ?? reported.get(pointer);
  if (known) {
    const [was, becomes] = [known, json].map(typeInWords);
    return was === becomes ? "" : `It is ${was} now, and becomes ${becomes}.`;
  }
  const similar = [...desired.keys(), ...reported.keys()].find((each) => loosely(each) === loosely(pointer));
  if (similar) return html`The device has a field with nearly this name: <${Path} pointer=${similar} />`;
  const looksTyped = /^"(true|false|null|-?\d+(\.\d+)?)"$/.test(json);
  return looksTyped ? "This is stored as text. Choose another type if it is not meant as text." : "";
}

/** `desired` is a Map of the fields that the user has seen. `found` is the live document. */
export function Preview({ desired, found, pointer, json }) {
  const replaced = [...desired].filter(([each]) => overlaps(each, pointer));
  const doubt = doubtOf({ desired, reported: fieldsOf(found?.reported?.json), replaced, pointer, json });
  const [, rollout] = Object.entries(found?.rollouts ?? {}).find(([each]) => overlaps(each, pointer)) ?? [];
  const inherited = found?.defaults?.find((each) => each.applies && overlaps(each.path, pointer));
  const line = (label, path, value) =>
    html`<p><span class="preview-label muted">${label}</span> <${Path} pointer=${path} /> = <${Value} json=${value} /></p>`;
  return html`
    <div class="preview">
      ${replaced.slice(0, LINES_MAX).map((field) => line("Now", ...field))}
      ${replaced.length > LINES_MAX && html`<p class="muted">and ${format.count(replaced.length - LINES_MAX)} more</p>`}
      ${line("New", pointer, json)}
    </div>
    ${desired.get(pointer) === json && html`<p class="muted">Saving the same value sends it to the device again.</p>`}
    ${doubt && html`<${Notice} tone="warn">${doubt}<//>`}
    ${
      inherited &&
      html`<${Notice}>
        This is a default of the group <${Text} value=${inherited.group} />. Once you save, the device no longer follows it.
      <//>`
    }
    ${
      rollout &&
      !inherited &&
      html`<${Notice}>
        The rollout <${Text} value=${rollout} /> has set this. Once you save, neither its abort nor its undo changes it.
      <//>`
    }
  `;
}
