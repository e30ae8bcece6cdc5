// The page "Rollouts": those of all namespaces that the user administers. With the parameter `name` it shows one.

import {
  Card,
  Command,
  Empty,
  format,
  href,
  html,
  Loaded,
  Message,
  Page,
  Table,
  Text,
  Time,
  useSession,
} from "../kit.js";
import { GroupSize, hasEndedStanding, useGroupSizes } from "./fleet/group-sizes.js";
import { administersAny } from "./fleet/rights.js";
import { figuresOf, isUndo, Outcomes, Rollout, State, useRollouts } from "./fleet/rollout.js";

const pathOf = ({ namespace, name }) => href("rollouts", { namespace, name });

function progress(rollout, sizes) {
  if (hasEndedStanding(rollout)) return html`<${GroupSize} rollout=${rollout} sizes=${sizes} />`;
  // The reason counts the verdicts of the change, and the bar those of the undo.
  const why = rollout.problem || (!isUndo(rollout) && rollout.reason);
  return html`<div class="outcomes">
    <${Outcomes} rollout=${rollout} />
    ${why && html`<p class="small capital toned tone-${rollout.problem ? "warn" : "bad"}"><${Message} value=${why} /></p>`}
  </div>`;
}

const columnsOf = (sizes) => [
  {
    title: "Rollout",
    cell: (row) => html`<a href=${pathOf(row)}><${Text} value=${row.name} /></a>`,
    sort: (row) => row.name,
  },
  { title: "Namespace", cell: (row) => html`<${Text} value=${row.namespace} />`, sort: (row) => row.namespace },
  { title: "State", cell: (row) => html`<${State} rollout=${row} />`, sort: (row) => row.state },
  { title: "Stage", numeric: true, cell: (row) => format.count(row.stage) },
  { title: "Devices", numeric: true, cell: (row) => format.count(hasEndedStanding(row) ? null : figuresOf(row).all) },
  { title: "Started", cell: (row) => html`<${Time} ms=${row.createdMs} />`, sort: (row) => Number(row.createdMs) },
  { title: "Progress", wide: true, cell: (row) => progress(row, sizes) },
];

function Rollouts() {
  const query = useRollouts();
  const sizes = useGroupSizes(query.data?.rollouts);
  const closed = html`<${Empty} icon="lock" title="You do not have permission to see rollouts">
    You need the admin permission on their namespace. A device's page lists the rollouts that have changed it.
  <//>`;
  const none = html`<${Empty} icon="rollouts" title="No rollouts">
    <p>You see the rollouts of the namespaces that you administer.</p>
    <${Command} words="rollout start dim brightness=60 --all --dry-run -n fleet" />
  <//>`;
  const empty = administersAny(useSession().identity) ? none : closed;
  const table = ({ rollouts = [] }) => {
    const rows = rollouts.toSorted((one, other) => other.createdMs - one.createdMs);
    return html`<${Table} label="Rollouts" columns=${columnsOf(sizes)} rows=${rows} rowKey=${pathOf} empty=${empty} />`;
  };
  return html`<${Page} title="Rollouts" description="Changes of settings that spread through a fleet in stages.">
    <${Card} flush><${Loaded} query=${query}>${table}<//><//>
  <//>`;
}

export function RolloutsPage({ params: { namespace = "default", name } }) {
  if (!name) return html`<${Rollouts} />`;
  return html`<${Rollout} key=${pathOf({ namespace, name })} namespace=${namespace} name=${name} />`;
}
