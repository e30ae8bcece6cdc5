// Namespaces that take no writes, because another cluster is their primary.
import { format, html, Notice, Text, useStatus } from "../../kit.js";

const TITLES = {
  ROLE_FOLLOWING: "This is a mirror",
  ROLE_PROMOTING: "This mirror is being promoted",
  ROLE_SUPERSEDED: "This is an outdated copy",
};
const UNKNOWN_AGE_MS = 2 ** 32 - 1;

/** The Mirror of a namespace while it takes no writes. Otherwise undefined. */
export function useMirror(name) {
  const mirror = useStatus().data?.namespaces?.find((each) => each.namespace.name === name)?.namespace.mirror;
  return mirror?.role in TITLES ? mirror : undefined;
}

/** `query` is from useStored, and has the age of what the page shows. Without it, the age is that of the mirror. */
export function MirrorNotice({ namespace, query }) {
  const mirror = useMirror(namespace);
  const status = useStatus();
  const ageS = status.data?.namespaces?.find((each) => each.namespace.name === namespace)?.mirrorAgeS;
  const ageMs = query ? query.data?.ageMs : 1000 * ageS;
  if (!mirror) return null;
  const isKnown = !(query ?? status).isOld && ageMs > 0 && ageMs < UNKNOWN_AGE_MS;
  const age = isKnown ? `up to ${format.duration(ageMs)} old` : "possibly old";
  const isOutdated = mirror.role === "ROLE_SUPERSEDED";
  const state = isOutdated ? "Its keys are not shown" : `${query ? "What you see is" : "Its data is"} ${age}`;
  return html`<${Notice} tone="warn" title=${TITLES[mirror.role]}>
    ${state}, and cannot be changed here. The other cluster is <${Text} value=${mirror.peer} />.
  <//>`;
}
