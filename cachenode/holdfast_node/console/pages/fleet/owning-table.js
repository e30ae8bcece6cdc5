// Namespaces whose devices get their own values from a followed table.
import { href, html, Notice, Text, useSession, useStatus } from "../../kit.js";
import { administers } from "./rights.js";

/** The OwningTable of a namespace, if it has one. */
export const useOwningTable = (name) =>
  useStatus().data?.namespaces?.find((each) => each.namespace.name === name)?.namespace.deviceRules?.table;

export function TableNotice({ namespace }) {
  const table = useOwningTable(namespace);
  const maySeeJob = administers(useSession().identity, namespace);
  if (!table) return null;
  const owned = table.hasLabels ? "settings and labels" : "settings";
  const title = html`The table <${Text} value=${table.name} /> owns the ${owned}`;
  const job = html`<${Text} value=${table.job} />`;
  return html`<${Notice} title=${title}>
    ${"To change them, change the device's row. They arrive through the job "}
    ${maySeeJob ? html`<a class="in-text" href=${href("jobs")}>${job}</a>` : job}.
  <//>`;
}
