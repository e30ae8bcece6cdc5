// Larger pieces that several of the operator's pages have.
import { Card, Empty, format, html, Notice, Sentence } from "../../kit.js";
import { Findings } from "../overview/findings.js";

/** The findings for which `concerns(finding)` is true. Their `more` would also count those about other things. */
export function OwnFindings({ status, concerns }) {
  const findings = (status.findings ?? []).filter(concerns).map((finding) => ({ ...finding, more: 0 }));
  return findings.length > 0 && html`<${Findings} findings=${findings} />`;
}

/** Says that `what` is old, while the leader of the placement group does not answer. */
export function PlacementProblem({ status: { placementProblem, placementAgeMs }, what }) {
  if (!placementProblem) return null;
  const age =
    placementAgeMs === undefined ? "not known" : `${format.duration(Math.ceil(placementAgeMs / 1000) * 1000)} old`;
  return html`<${Notice} tone="warn" title="${what} are ${age}"><${Sentence} value=${placementProblem} /><//>`;
}

/** A page's content when there is none. */
export const Nothing = (props) => html`<${Card}><${Empty} ...${props} /><//>`;

/** Only users who may monitor are told of nodes. */
export const mayMonitor = (status) => Boolean(status.nodes);

export function NeedsMonitor({ what }) {
  return html`<${Nothing} icon="lock" title="You do not have permission to see ${what}">
    An administrator can give you the role <code>monitor</code>.
  <//>`;
}
