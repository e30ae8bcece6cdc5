// Labels as conditions of a search.
import { pointerTo } from "./json.js";

const TYPED = /^\s*([\w-]+)\s*=\s*(?:"([^"\\]*)"|([^\s"=][^"=]*?))\s*$/;

export function labelCondition(name, value) {
  const path = `labels${pointerTo([name])}`;
  return `${/^[\w-]+$/.test(name) ? path : JSON.stringify(path)} = ${JSON.stringify(value)}`;
}

/** The condition for a label that is typed as the console shows it, such as site=oslo. Otherwise undefined. */
export function typedLabel(text) {
  const [, name, quoted, bare] = TYPED.exec(text) ?? [];
  return name && labelCondition(name, quoted ?? bare);
}
