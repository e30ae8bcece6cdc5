// The buttons that delete a key and change its time to live. They act only on the revision that the user has seen.
import {
  ApiError,
  base64Of,
  ChangeButton,
  Choice,
  Confirm,
  change,
  Facts,
  Field,
  html,
  Notice,
  randomId,
  Text,
  textOf,
  useSession,
  useState,
  useStatus,
} from "../../kit.js";
import { lifeOf, Preview } from "./key-cells.js";
import { useMirror } from "./mirror.js";
import { mayWrite } from "./rights.js";
import { JOBS_NAMESPACE } from "./scope.js";

const UNITS_MS = { ms: 1, s: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 };
const DURATION = /^\s*(\d+(?:\.\d+)?)\s*(ms|s|m|min|h|d)\s*$/;
const TTL_MS_MIN = 10;
const TTL_MS_MAX = 3650 * UNITS_MS.d;
const LIMITS = [
  { value: "expires", label: "Expires" },
  { value: "none", label: "No limit" },
];
// How a stored document begins, and the keys that belong to the documents of a namespace.
const DOCUMENT = ["\udcffD\x01", "\udcffD\x02"];
const OF_DEVICES = /^\udcff(schema$|deleted\/)/u;

/** Whether the KeyValue is a device's document. */
export const isDocument = (item) => DOCUMENT.includes(textOf(item.value?.slice(0, 4)));

/** NaN if it is no valid time to live. */
function ttlOf(text) {
  const [, amount, unit] = DURATION.exec(text) ?? [];
  const ms = Math.round(amount * UNITS_MS[unit]);
  return ms >= TTL_MS_MIN && ms <= TTL_MS_MAX ? ms : Number.NaN;
}

/** `operation` is a TxnOperation without its key. `stored` is the live data of useStored. */
function ConfirmChange({ namespace, name, stored, operation, onChanged, children, ...rest }) {
  const { item, content } = stored;
  const [seen, setSeen] = useState(content);
  const confirm = async () => {
    const key = base64Of(name);
    // biome-ignore lint/suspicious/noThenProperty: the name of a field
    const txn = { compares: [{ key, revision: seen.revision }], then: [{ key, ...operation }] };
    try {
      const { result } = await change("Cache/Txn", { namespace, txn }, { idempotencyKey: randomId() });
      if (!result?.succeeded) throw new ApiError("aborted", "The key no longer has the revision that is shown here.");
    } finally {
      onChanged();
    }
  };
  const facts = [
    ["Value", html`<${Preview} base64=${seen.value} />`],
    ["Revision", seen.revision],
    ["Time to live", item ? lifeOf(item) : "–"],
  ];
  return html`<${Confirm} ...${rest} disabled=${!operation || !item} onConfirm=${confirm}>
    <p class="muted"><${Text} mono value=${name} /> in <${Text} value=${namespace} /></p>
    <${Facts} items=${facts} />
    ${children}
    ${!item && html`<${Notice} tone="warn" title="The key does not exist any more" />`}
    ${
      content &&
      content.revision !== seen.revision &&
      html`<${Notice} tone="warn" title="The key has been written meanwhile">
        <button type="button" class="link" onClick=${() => setSeen(content)}>Show the new value</button>
      <//>`
    }
  <//>`;
}

function DeleteDialog(props) {
  const found = useStatus().data?.namespaces?.find((each) => each.namespace.name === props.namespace)?.namespace;
  const isStored = found?.consumers?.some((each) => each.stores && props.name.startsWith(textOf(each.prefix)));
  return html`<${ConfirmChange} ...${props} title="Delete this key?" action="Delete" kind="danger"
    operation=${{ delete: {} }}>
    ${
      isStored &&
      html`<${Notice} tone="warn">
        Write-behind stores this key, and its row stays. To delete both, use${" "}
        <code>holdfast del --remove -n ${props.namespace}</code>.
      <//>`
    }
  <//>`;
}

function LifeDialog(props) {
  const [limit, setLimit] = useState("expires");
  const [text, setText] = useState("");
  const ttlMs = limit === "none" ? 0 : ttlOf(text);
  const operation = !Number.isNaN(ttlMs) && { touch: { ttlMs: String(ttlMs) } };
  const error = !operation && /[^\d\s.]/.test(text) && "Use 10ms to 3650d, with one of the units ms, s, m, h and d.";
  return html`<${ConfirmChange} ...${props} title="Change the time to live" action="Save" operation=${operation}>
    <div><${Choice} label="Limit" value=${limit} options=${LIMITS} onChange=${setLimit} /></div>
    ${
      limit === "expires" &&
      html`<${Field} label="From now" mono autofocus value=${text} onInput=${setText} error=${error}
        hint="A number with a unit, such as 30s, 10m, 12h or 7d." />`
    }
  <//>`;
}

/** Devices and jobs are changed by their own methods, which make checks that a write of their keys would skip. */
export function KeyChanges({ namespace, name, query, onChanged }) {
  const [Asked, setAsked] = useState(null);
  const { identity } = useSession();
  const mirror = useMirror(namespace);
  const stored = query.data ?? {};
  const isPlain =
    stored.content && !isDocument(stored.content) && !OF_DEVICES.test(name) && namespace !== JOBS_NAMESPACE;
  const buttons = html`
    <${ChangeButton} icon="edit" onClick=${() => setAsked(() => LifeDialog)}>Change time to live<//>
    <${ChangeButton} icon="trash" onClick=${() => setAsked(() => DeleteDialog)}>Delete<//>
  `;
  return html`
    ${isPlain && !mirror && mayWrite(identity, namespace, name) && buttons}
    ${
      Asked &&
      html`<${Asked} namespace=${namespace} name=${name} stored=${stored} onChanged=${onChanged}
        onClose=${() => setAsked(null)} />`
    }
  `;
}
