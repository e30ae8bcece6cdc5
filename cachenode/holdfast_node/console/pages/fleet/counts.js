// Counts of devices: by the value of a field, and of those for which a condition has no clear answer.
import {
  Button,
  Card,
  call,
  Field,
  Form,
  format,
  html,
  Message,
  Notice,
  Progress,
  Table,
  Text,
  usePoll,
  useRef,
  useState,
} from "../../kit.js";
import { DeviceLink, Value } from "./cells.js";
import { Scanned, useScan } from "./scan.js";

// In larger namespaces, no page counts all devices by itself unless the index can.
export const KEYS_MAX = 20_000;
// The overview's three counts take the cluster about 60 µs for each key. With these pauses that is 0.5% of a core.
export const PAUSE_PER_KEY_MS = 12;
export const PAUSE_MIN_MS = 5000;
const CHEAP_SCAN_DEVICES = 1000;
// A page of a count ends after 250 ms, which is 0.4% of this.
const COSTLY_PAUSE_MS = 60_000;

const DOUBTS = {
  KIND_MISSING: "without this field",
  KIND_INCOMPARABLE: "with a value that cannot be compared",
  KIND_AMBIGUOUS: "with a value that is ordered differently as a number and as a version",
  KIND_SIMILAR: "with nearly this value",
};

/** Adds up the counts that several pages have for the same thing, the largest first. */
function addedUp(rows, identify) {
  const sums = new Map();
  for (const row of rows) {
    const earlier = sums.get(identify(row));
    sums.set(identify(row), { ...row, count: format.number(earlier?.count) + format.number(row.count) });
  }
  return [...sums.values()].sort((one, other) => other.count - one.count);
}

/**
 * The first page of a count, which is the whole count if the index serves it. Null: it has too many groups. A page that
 * has read many devices is repeated only once a minute.
 */
export function useQuickCount(namespace, by, isWanted = true) {
  const costly = useRef();
  const load = async (signal) => {
    const earlier = costly.current;
    if (earlier?.namespace === namespace && performance.now() < earlier.until) return earlier.count;
    const ungrouped = (error) => (error.code === "invalid_argument" ? null : Promise.reject(error));
    const count = await call("Devices/Count", { namespace, by, paged: true }, { signal }).catch(ungrouped);
    if (count === null || count.next || count.scan?.devices > CHEAP_SCAN_DEVICES) {
      costly.current = { namespace, count, until: performance.now() + COSTLY_PAUSE_MS };
    }
    return count;
  };
  return usePoll(load, [namespace, by], { everyMs: PAUSE_MIN_MS, enabled: isWanted }).data;
}

/** Undefined: not counted. The number of keys would include the schema and the marks of deleted devices. */
export function useDeviceCount(namespace, isWanted) {
  const count = useQuickCount(namespace, [], isWanted);
  return count?.next ? undefined : count?.total;
}

/** Says why a search has read many devices. `scans` are the `DeviceScan`s of its pages. */
export function ScanAdvice({ scans }) {
  const devices = format.sum(scans, (scan) => scan.devices);
  if (devices < KEYS_MAX / 2) return null;
  return html`<div class="padded"><${Notice} title="This search has read ${format.plural(devices, "device")}">
    <p><${Message} value=${scans[0].reason} />.</p>
  <//></div>`;
}

/** The value of a missing field is null, unless the condition compares two fields and the doubt has both. */
const doubtText = ({ kind, value }) =>
  kind === "KIND_MISSING" && value !== "null" ? "without one of these fields" : DOUBTS[kind];

export function Doubts({ namespace, scan: { doubts, isComplete } }) {
  const line = (doubt) => html`<p>
    <${Text} mono value=${doubt.about} />: ${format.plural(doubt.count, "device")} ${doubtText(doubt)}${", such as "}
    <${DeviceLink} namespace=${namespace} device=${doubt.device} />
  </p>`;
  const lines = addedUp(doubts, (doubt) => doubt.kind + doubt.about).map(line);
  const title = `No clear answer for some ${isComplete ? "devices" : "of the devices examined so far"}`;
  return lines.length > 0 && html`<div class="padded"><${Notice} title=${title}>${lines}<//></div>`;
}

function Groups({ namespace, selection, by }) {
  const load = async (page, signal) => {
    const request = { namespace, selection, by: by ? [by] : [], paged: true, page };
    const answer = await call("Devices/Count", request, { signal });
    return { ...answer, items: [answer] };
  };
  const scan = useScan(load, [namespace, selection, by], { wanted: Infinity, patienceMs: Infinity });
  const total = format.sum(scan.items, (part) => part.total);
  const groups = addedUp(by ? scan.items.flatMap((part) => part.groups ?? []) : [], (group) => group.values[0]);
  const columns = [
    { title: "Value", cell: (group) => html`<${Value} json=${group.values[0]} absent="missing" />` },
    {
      title: scan.isComplete ? "Devices" : "Devices so far",
      numeric: true,
      cell: (group) => format.count(group.count),
    },
    {
      title: "Share",
      wide: true,
      cell: ({ count }) =>
        html`<${Progress} label="Share" value=${count} max=${total}>${format.percent(count / total)}<//>`,
    },
  ];
  return html`
    <${Doubts} namespace=${namespace} scan=${scan} />
    <${ScanAdvice} scans=${scan.scans} />
    <${Scanned} scan=${scan} summary=${format.plural(total, "device")}>
      ${groups.length > 0 && html`<${Table} label="Counts" columns=${columns} rows=${groups} pageRows=${10} />`}
    <//>
  `;
}

/** A count may examine every device. So it runs only on request, and is not part of the address. */
export function Count({ namespace, selection }) {
  const [by, setBy] = useState("");
  const [asked, setAsked] = useState(null);
  return html`<${Card} flush>
    <div class="padded"><${Form} inline onSubmit=${() => setAsked({ by: by.trim(), at: Date.now() })}>
      <${Field} label="Count by this field (optional)" grow mono placeholder="reported/firmware" value=${by}
        onInput=${setBy} />
      <${Button} type="submit">Count<//>
    <//></div>
    ${asked && html`<${Groups} key=${asked.at} namespace=${namespace} selection=${selection} by=${asked.by} />`}
  <//>`;
}
