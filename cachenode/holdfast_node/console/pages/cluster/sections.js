// Larger pieces that several of the operator's pages have.
import { Card, Empty, format, html, Notice, Sentence } from "../../kit.js";
import { Findings } from "../overview/findings.js";

/**
 * The findings for which `concerns(finding)` is true. A status lists only a few of each kind, so the page also counts
 * those that are omitted after a finding for which `isAlike(finding)` is true.
 */
export function OwnFindings({ status: { findings = [] }, concerns, isAlike = (finding) => finding.group }) {
  const own = findings.filter(concerns).map((finding) => ({ ...finding, more: 0 }));
  const omitted = format.sum(findings.filter(isAlike), (finding) => finding.more);
  return html`
    ${own.length > 0 && html`<${Findings} findings=${own} />`}
    ${omitted > 0 && html`<p class="muted small">Not listed: ${format.plural(omitted, "more finding")} of the cluster, which may also apply here.</p>`}
  `;
}

/**
 * Says that `what` is old, while the leader of the placement group does not answer. `isLocalCopy`: it is from the
 * node's own copy, whose age is not known, and not from that leader's last answer.
 */
export function PlacementProblem({ status: { placementProblem, placementAgeMs }, what, isLocalCopy = false }) {
  if (!placementProblem) return null;
  const age =
    placementAgeMs === undefined ? "not known" : `${format.duration(Math.ceil(placementAgeMs / 1000) * 1000)} old`;
  const title = isLocalCopy ? `${what} may be outdated` : `${what} are ${age}`;
  return html`<${Notice} tone="warn" title=${title}><${Sentence} value=${placementProblem} /><//>`;
}

/** A page's content when there is none. */
export const Nothing = (props) => html`<${Card}><${Empty} ...${props} /><//>`;

/** Only users who may monitor are told of nodes. */
export const mayMonitor = (status) => Boolean(status.nodes);

/** For a page that would look like the whole cluster to a user who may not monitor. */
export function scopeRemark(status) {
  if (!status?.namespaces || mayMonitor(status)) return undefined;
  const isUncounted = status.rates && status.namespaces.some((each) => !each.rates);
  return `Only your namespaces are shown.${isUncounted ? " Rates cover those of which you may read all keys." : ""}`;
}

export function NeedsMonitor({ what }) {
  return html`<${Nothing} icon="lock" title="You do not have permission to see ${what}">
    An administrator can give you the role <code>monitor</code>.
  <//>`;
}
