// The end of the page of a device or a key: its changes, and the commands that show the same.
import { Card, Commands, Empty, format, html, Loaded, Table, Text, Time, useSession } from "../../kit.js";
import { RolloutName } from "./cells.js";

const PAGE_ROWS = 10;

function Author({ row: { author, group, rollout, takenBack }, namespace }) {
  if (!rollout && group) return html`<${Text} value=${author ? `${author}, group ${group}` : `group ${group}`} />`;
  if (!rollout) return author ? html`<${Text} value=${author} />` : html`<span class="absent">not known</span>`;
  return html`<${RolloutName} namespace=${namespace} name=${rollout} />${takenBack && ", taken back"}`;
}

/** With the exact time, because a phone shows no tooltip. */
function When({ ms }) {
  if (!ms) return html`<span class="absent">not known</span>`;
  return html`<span class="moment">${format.time(ms)}</span> <span class="since muted small"><${Time} ms=${ms} /></span>`;
}

/** `query` is from useChanges. The card adds who and when to `columns`, if that is known. */
export function HistoryCard({ namespace, query, columns, timeOf, actions }) {
  const first = useSession().identity?.enabled ? "" : "enable access control and ";
  const table = ({ changes = [], more }) => {
    const author = { title: "By", cell: (row) => html`<${Author} row=${row} namespace=${namespace} />` };
    const time = { title: "When", cell: (row) => html`<${When} ms=${timeOf(row)} />` };
    const all = [...columns, changes.some((row) => row.author || row.rollout) && author, changes.some(timeOf) && time];
    const remarks = [
      more && "The command line shows older changes. ",
      changes.length > 0 &&
        !changes.some((row) => row.author) &&
        html`To record who makes changes, ${first}run <code>holdfast auth namespace ${namespace} --authors</code>.`,
    ];
    return html`
      <${Table} label="History" columns=${all} rows=${changes} pageRows=${PAGE_ROWS}
        empty=${html`<${Empty} icon="slow" title="No changes are kept" />`} />
      ${remarks.some(Boolean) && html`<div class="table-footer muted"><p>${remarks}</p></div>`}
    `;
  };
  return html`<${Card} title="History" actions=${actions} flush><${Loaded} query=${query}>${table}<//><//>`;
}

/** It waits for the `history` above it, whose arrival would move the buttons away under a click. */
export function CommandsBelow({ history, items }) {
  return (history.data || history.error) && html`<${Commands} items=${items} />`;
}
