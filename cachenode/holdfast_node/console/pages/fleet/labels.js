// Labels as conditions of a search.
import { pointerTo } from "./json.js";

const TYPED = /^\s*([^\s"<>=!]+)\s*=\s*(?:"([^"\\]*)"|([^\s"=][^"=]*?))\s*$/;
// A path, or an attempt at one, for which the node has advice. A slash after a dot is a label's, as in app.io/name.
const PATH = /^[^.]*\/|^(desired|reported|labels?|delta|connection|shadow|state|properties|tags|attributes)\./i;

export function labelCondition(name, value) {
  const path = `labels${pointerTo([name])}`;
  return `${/^[\w-]+$/.test(name) ? path : JSON.stringify(path)} = ${JSON.stringify(value)}`;
}

/** The condition for a label that is typed as the console shows it, such as site=oslo. Otherwise undefined. */
export function typedLabel(text) {
  const [, name, quoted, bare] = TYPED.exec(text) ?? [];
  return name && !PATH.test(name) ? labelCondition(name, quoted ?? bare) : undefined;
}
