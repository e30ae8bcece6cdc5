// What is shown in place of data, or beside it: loading, nothing there, no permission, an error, old data.
import * as format from "../core/format.js";
import { classes, html } from "../core/html.js";
import { Icon } from "./icons.js";
import { Message, Sentence } from "./text.js";

const TITLES = {
  unreachable: "No answer from the node",
  permission_denied: "You do not have permission to see this",
  unauthenticated: "You are not logged in",
  not_found: "Not found",
  unimplemented: "This node is too old to show this",
  deadline_exceeded: "The cluster did not answer in time",
  resource_exhausted: "The cluster is at a limit",
  unavailable: "The cluster cannot answer now",
};
const ICONS = { permission_denied: "lock", not_found: "search" };

const titleOf = (error) =>
  error.reason === "NO_QUORUM" ? "No majority" : (TITLES[error.code] ?? "This could not be loaded");

/** There is nothing to show. The children say why, or how to get something. */
export function Empty({ icon = "empty", tone = "neutral", title, children }) {
  return html`<div class="empty tone-${tone}">
    <span class="empty-icon"><${Icon} name=${icon} /></span>
    <p class="empty-title">${title}</p>
    ${children && html`<div class="empty-text">${children}</div>`}
  </div>`;
}

export function Loading() {
  return html`<div class="loading" role="status" aria-label="Loading"><span /><span /><span /></div>`;
}

/** A box with a remark. `tone` is "info", "ok", "warn" or "bad". */
export function Notice({ tone = "info", title, children }) {
  return html`<div class="notice tone-${tone}" role=${tone === "bad" ? "alert" : undefined}>
    <${Icon} name=${tone} />
    <div>${title && html`<strong>${title}</strong>`}${children && html`<div>${children}</div>`}</div>
  </div>`;
}

/** An error in place of data. */
export function Failure({ error }) {
  const icon = ICONS[error.code];
  return html`<${Empty} icon=${icon ?? "warn"} tone=${icon ? "neutral" : "warn"} title=${titleOf(error)}>
    <${Sentence} value=${error.message} />
    ${error.isPassing && html`<p>The console keeps trying.</p>`}
  <//>`;
}

function whyOld(error) {
  if (!error) return "Updating.";
  return error.isPassing ? `${titleOf(error)}.` : html`<${Message} value=${error.message} />`;
}

/** Shows a query of core/live.js. Its child is a function from the data to what is shown. */
export function Loaded({ query, children }) {
  const { data, error, isOld, at } = query;
  if (data === undefined) return error ? html`<${Failure} error=${error} />` : html`<${Loading} />`;
  return html`<div class=${classes("loaded", isOld && "old")}>
    ${
      isOld &&
      html`<p class="old-mark">
        <${Icon} name="slow" />
        <span>
          ${`As of ${format.clock(at)}. `}
          ${whyOld(error)}
        </span>
      </p>`
    }
    ${children(data)}
  </div>`;
}
