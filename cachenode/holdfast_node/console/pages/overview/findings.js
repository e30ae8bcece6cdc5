// What is wrong, and what to do about it.
import { Badge, format, href, html, Icon, Message } from "../../kit.js";
import { stateBadge } from "../cluster/cells.js";

export const TONES = { SEVERITY_CRITICAL: "bad", SEVERITY_WARNING: "warn" };
// The page with the details of a kind, where that is not the page of its node, shard or namespace.
const PAGES = {
  "worker-lost": "jobs",
  "queue-full": "jobs",
  "queue-stuck": "jobs",
  "set-aside": "jobs",
  "plan-overdue": "plans",
};
const HEALTH = { ok: "Healthy", warn: "Needs attention", bad: "Critical" };

/** The state of the cluster in a word. The gravest finding comes first. */
export function Health({ status }) {
  if (!status.data?.nodes && !status.data?.namespaces) return null;
  if (status.isOld) return html`<${Badge}>Not known<//>`;
  const { availability, findings } = status.data;
  const gravest = availability?.callsFail ? "bad" : TONES[findings?.[0]?.severity];
  const tone = gravest ?? (availability ? "warn" : "ok");
  const isIncomplete = findings?.some((finding) => finding.kind === "unchecked");
  if (tone === "ok" && isIncomplete) return html`<${Badge}>Not fully checked<//>`;
  if (tone === "ok" && !status.data.nodes) return html`<${Badge} tone="ok">Your namespaces are available<//>`;
  return html`<${Badge} tone=${tone}>${HEALTH[tone]}<//>`;
}

/** The state of a namespace in a word: that of its shards, unless they are healthy and it has another problem. */
export function namespaceBadge({ state, severity }) {
  const tone = TONES[severity];
  return tone && state === "STATE_HEALTHY" ? html`<${Badge} tone=${tone}>${HEALTH[tone]}<//>` : stateBadge(state);
}

/** The view of what a finding is about, if there is one. */
export function subjectOf({ kind, job, group, node, namespace }) {
  if (kind in PAGES) return href(PAGES[kind]);
  if (job) return kind.startsWith("rollout") ? href("rollouts", { namespace, name: job }) : href("jobs");
  if (group) return href("shards", { id: group });
  if (node) return href("nodes", { id: node });
  return namespace && href("namespaces", { name: namespace });
}

function Headline({ finding }) {
  const subject = subjectOf(finding);
  const text = html`<${Message} value=${finding.text} />`;
  return html`<p class="finding-text">${subject ? html`<a href=${subject}>${text}</a>` : text}</p>`;
}

/** Findings with the same remedy. */
function Group({ findings }) {
  const { severity, advice } = findings[0];
  const tone = TONES[severity] ?? "info";
  const more = format.sum(findings, (finding) => finding.more);
  return html`<li class="finding tone-${tone}">
    <span class="finding-icon" role="img" aria-label=${format.words(severity, "SEVERITY")}><${Icon} name=${tone} /></span>
    <div>
      ${findings.map((finding) => html`<${Headline} finding=${finding} />`)}
      ${more > 0 && html`<p>And ${format.count(more)} more like it.</p>`}
      ${advice && html`<p class="finding-advice"><${Message} value=${advice} /></p>`}
    </div>
  </li>`;
}

export function Findings({ findings }) {
  const groups = new Map();
  for (const finding of findings) {
    const remedy = `${finding.kind} ${finding.advice}`;
    groups.set(remedy, [...(groups.get(remedy) ?? []), finding]);
  }
  return html`<ul class="card findings" aria-label="What is wrong">
    ${[...groups].map(([remedy, group]) => html`<${Group} key=${remedy} findings=${group} />`)}
  </ul>`;
}
