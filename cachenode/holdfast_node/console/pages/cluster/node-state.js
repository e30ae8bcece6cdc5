// The state and the load of a node, for the overview and the page "Nodes".
import { Badge, format, html } from "../../kit.js";
import { isUp } from "./cells.js";

export const isCordoned = (node, status) => format.number(node.cordonedUntilMs) > format.number(status.gatheredMs);
export const isDrained = (node) => node.draining && !node.replicas;

/** A node that was added but has not started yet is not down. */
export const membersOf = (status) => status.nodes.filter((node) => !node.expected);

/** A dash: it has not answered. */
export const uptimeOf = ({ runs }) =>
  format.duration(runs ? 1000 * Math.ceil(format.number(runs.uptimeMs) / 1000) : null);

export const hasBadDisk = (node) => node.disk === "fault" || node.disk === "full";

/** What a count of the nodes that are up must not hide. Empty: nothing. */
export function troubleOf(nodes) {
  const [lost, disks] = [nodes.filter((node) => !isUp(node)).length, nodes.filter(hasBadDisk).length];
  return [lost && `${lost} unreachable`, disks && `${disks} with a full or faulty disk`].filter(Boolean).join(", ");
}

/**
 * The gravest first. "Up" is there only if there is nothing else to say. No node is called down, because one beyond a
 * partition looks the same.
 */
export function badgesOf(node, status) {
  const badge = (tone, text) => html`<${Badge} tone=${tone}>${text}<//>`;
  if (node.expected) return [badge("neutral", "Not started")];
  const badges = [
    !isUp(node) && badge("bad", node.problem ? "Unreachable" : "Cut off"),
    hasBadDisk(node) && badge("bad", `Disk ${node.disk}`),
    node.memoryFull && badge("bad", "Memory full"),
    node.disk === "low" && badge("warn", "Disk low"),
    node.draining && badge("warn", isDrained(node) ? "Drained" : "Draining"),
    isCordoned(node, status) && badge("info", "Cordoned"),
  ].filter(Boolean);
  return badges.length > 0 ? badges : [badge("ok", "Up")];
}

export const stateOf = (node, status) => html`<span class="row">${badgesOf(node, status)}</span>`;

/** Nodes report load and memory to the placement leader. Without either of them, these values are old. */
export const isHeard = (node, status) => isUp(node) && Boolean(node.heardMsAgo) && !status.placementProblem;
export const loadOf = (node, status) => (isHeard(node, status) ? (node.busyPercent ?? 0) / 100 : null);
export const memoryOf = (node, status) =>
  isHeard(node, status) && node.memoryUsedBytes ? Number(node.memoryUsedBytes) : null;
