// The end of the page of a device or a key: its changes, and the commands that show the same.
import { Card, Commands, Empty, format, html, Loaded, Table, Text, Time, useSession } from "../../kit.js";
import { GroupName, RolloutName } from "./cells.js";
import { useMirror } from "./mirror.js";

const PAGE_ROWS = 10;

/** The user who has made a change, and the group and the rollout that its value comes from. */
function Author({ row: { author, group, rollout, takenBack }, namespace }) {
  const parts = [
    author && html`<${Text} value=${author} />`,
    group && html`<${GroupName} namespace=${namespace} name=${group} />`,
    rollout && html`<${RolloutName} namespace=${namespace} name=${rollout} />`,
    takenBack && "taken back",
  ].filter(Boolean);
  if (parts.length === 0) return html`<span class="absent">not known</span>`;
  return parts.map((part, index) => html`${index > 0 && ", "}${part}`);
}

/** With the exact time, because a phone shows no tooltip. */
function When({ ms }) {
  if (!ms) return html`<span class="absent">not known</span>`;
  return html`<span class="moment">${format.time(ms)}</span> <span class="since muted small"><${Time} ms=${ms} /></span>`;
}

/** `query` is from useChanges. The card adds who and when to `columns`, if that is known. */
export function HistoryCard({ namespace, query, columns, timeOf, actions }) {
  const first = useSession().identity?.enabled ? "" : "enable access control and ";
  const mirror = useMirror(namespace);
  const table = ({ changes = [], more, oldestRevision }) => {
    const author = { title: "By", cell: (row) => html`<${Author} row=${row} namespace=${namespace} />` };
    const time = { title: "When", cell: (row) => html`<${When} ms=${timeOf(row)} />` };
    const hasAuthors = changes.some((row) => row.author || row.group || row.rollout);
    const all = [...columns, hasAuthors && author, changes.some(timeOf) && time];
    const remarks = [
      more && "The command line shows older changes. ",
      !more && oldestRevision && `Changes up to revision ${oldestRevision} are no longer kept. `,
      changes.length > 0 &&
        !mirror &&
        !changes.some((row) => row.author) &&
        html`To record who makes changes, ${first}run <code>holdfast auth namespace ${namespace} --authors</code>.`,
    ];
    return html`
      <${Table} label="History" columns=${all} rows=${changes} pageRows=${PAGE_ROWS}
        empty=${html`<${Empty} icon="slow" title="No changes are kept" />`} />
      ${remarks.some(Boolean) && html`<div class="table-footer muted"><p>${remarks}</p></div>`}
    `;
  };
  const title = html`History ${query.isBehind && html`<span class="muted small">updating</span>`}`;
  return html`<${Card} title=${title} actions=${actions} flush><${Loaded} query=${query}>${table}<//><//>`;
}

/** It waits for the `history` above it, whose arrival would move the buttons away under a click. */
export function CommandsBelow({ history, items }) {
  return (history.data || history.error) && html`<${Commands} items=${items} />`;
}
