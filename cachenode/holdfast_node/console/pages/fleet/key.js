// One key: its value, its history, and the way to change it.
import {
  Button,
  base64Of,
  bytesOf,
  Card,
  Choice,
  decode,
  Empty,
  Facts,
  format,
  html,
  Loaded,
  Notice,
  Page,
  Text,
  useMemo,
  useState,
} from "../../kit.js";
import { commandFor, DeviceLink } from "./cells.js";
import { CommandsBelow, HistoryCard } from "./history.js";
import { indented, isJson } from "./json.js";
import { BINARY, lifeOf, Preview } from "./key-cells.js";
import { isDocument, KeyChanges } from "./key-changes.js";
import { MirrorNotice } from "./mirror.js";
import { listHref } from "./scope.js";
import { peek, useChanges, useStored } from "./stored.js";

const HEX_BYTES = 4096;
const PHONE = matchMedia("(max-width: 700px)");
const FILE_NAME_MAX = 100;

function hexDump(bytes) {
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const width = PHONE.matches ? 8 : 16;
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES); start += width) {
    const row = [...bytes.subarray(start, start + width)];
    const codes = row.map((byte) => hex(byte, 2)).join(" ");
    const text = row.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${hex(start, 4)}  ${codes.padEnd(3 * width)} ${text}`);
  }
  if (bytes.length > HEX_BYTES) lines.push(`The download has the other ${format.bytes(bytes.length - HEX_BYTES)}.`);
  return lines.join("\n");
}

/** The type and the file's ending are fixed, so that no value is opened as a page or a program. */
function download(name, bytes) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  link.download = `${name.replace(/[^\w-]+/g, "_").slice(0, FILE_NAME_MAX)}.bin`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** The ways to show a value, the best first. */
function viewsOf(bytes) {
  const text = decode(bytes);
  const asText = ["Text", () => text];
  const asHex = ["Hex", () => hexDump(bytes)];
  if (BINARY.test(text)) return new Map([asHex, asText]);
  return new Map(isJson(text) ? [["JSON", () => indented(text)], asText, asHex] : [asText, asHex]);
}

/** `latest` is the key without its value. It is newer than `item` while a large value is not read again. */
function Content({ name, item, latest }) {
  const bytes = useMemo(() => bytesOf(item.value), [item.value]);
  const views = useMemo(() => viewsOf(bytes), [bytes]);
  const [chosen, setChosen] = useState();
  const view = views.has(chosen) ? chosen : [...views.keys()][0];
  const text = useMemo(() => views.get(view)(), [views, view]);
  const options = [...views.keys()].map((value) => ({ value, label: value }));
  const actions = html`
    <${Choice} label="Show as" value=${view} options=${options} onChange=${setChosen} />
    <${Button} icon="download" onClick=${() => download(name, bytes)}>Download<//>
  `;
  const isBehind = BigInt(latest.revision) > BigInt(item.revision);
  const facts = [
    ["Size", format.bytes(bytes.length)],
    ["Revision", isBehind ? `${item.revision}, overwritten since` : item.revision],
    ["Time to live", lifeOf(latest)],
  ];
  return html`
    <${Card}><${Facts} items=${facts} /><//>
    <${Card} title="Value" actions=${actions}><${Text} block value=${text} /><//>
  `;
}

const changeOf = ({ event }) => (event.kind === "KIND_TOUCHED" ? "new time to live" : format.words(event.kind, "KIND"));

function expiryOf({ event }) {
  if (!["KIND_PUT", "KIND_TOUCHED"].includes(event.kind)) return null;
  return event.deadlineMs ? html`<span class="moment">${format.time(event.deadlineMs)}</span>` : "never";
}

const HISTORY_COLUMNS = [
  { title: "Change", cell: changeOf },
  { title: "Revision", cell: ({ event }) => event.revision },
  { title: "Expires", cell: expiryOf },
  {
    title: "Value",
    wide: true,
    cell: ({ event }) => event.value !== undefined && html`<${Preview} base64=${event.value} />`,
  },
];

/** A new time to live leaves the key's revision as it is. */
function History({ namespace, name, revision, deadlineMs, ownChanges }) {
  const request = { key: { namespace, key: base64Of(name) } };
  const query = useChanges("Cache/History", request, `${revision} ${deadlineMs}`, ownChanges);
  if (!revision && !query.data?.changes) return null;
  // The command line takes what follows "base64:" as bytes.
  const word = /\p{C}|^base64:/u.test(name) ? `base64:${base64Of(name)}` : name;
  const commands = [
    ["Read the value", commandFor("get", word, namespace)],
    ["List its changes", commandFor("history", word, namespace)],
  ];
  return html`
    <${HistoryCard} namespace=${namespace} query=${query} columns=${HISTORY_COLUMNS} timeOf=${(row) => row.stampMs} />
    ${revision && html`<${CommandsBelow} history=${query} items=${commands} />`}
  `;
}

export function Key({ namespace, name }) {
  const query = useStored(namespace, name, async (signal) => (await peek(namespace, name, signal)).item);
  const missing = html`<${Card}><${Empty} icon="search" title="There is no such key">
    <p>It may have expired, or have been deleted or evicted.</p>
  <//><//>`;
  const [ownChanges, setOwnChanges] = useState(0);
  const changed = () => {
    query.refresh();
    setOwnChanges((count) => count + 1);
  };
  const show = ({ item, content, deadlineMs }) => html`
    ${
      content &&
      isDocument(content) &&
      html`<${Notice}>This is the document of the device <${DeviceLink} namespace=${namespace} device=${name} />.<//>`
    }
    ${content ? html`<${Content} name=${name} item=${content} latest=${item} />` : missing}
    <${History} namespace=${namespace} name=${name} revision=${item?.revision} deadlineMs=${deadlineMs}
      ownChanges=${ownChanges} />
  `;
  return html`<${Page} title=${html`<${Text} value=${name} max=${1024} />`}
    description=${html`Key in <${Text} value=${namespace} />`}
    parent=${{ label: "Keys", href: listHref("keys", namespace) }}
    actions=${html`<${KeyChanges} namespace=${namespace} name=${name} query=${query} onChanged=${changed} />`}>
    <${MirrorNotice} namespace=${namespace} query=${query} />
    <${Loaded} query=${query}>${show}<//>
  <//>`;
}
