// Says where the desired settings of a device come from.
import * as check from "./arguments";
import type * as t from "./types";

const isObject = (value: unknown): value is t.JsonObject =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** An array and an empty object are fields, but an object with members is none. */
function hasField(values: t.JsonObject, pointer: string): boolean {
  let part: unknown = values;
  for (const escaped of pointer.split("/").slice(1)) {
    const name = escaped.replaceAll("~1", "/").replaceAll("~0", "~");
    if (!isObject(part) || !Object.hasOwn(part, name)) return false;
    part = part[name];
  }
  return !isObject(part) || Object.keys(part).length === 0;
}

/**
 * Says where one desired field, such as "net/mtu", comes from. The path is a JSON Pointer, whose first slash may be left
 * out. The kind is "unknown" unless the document is from `devices.getWithSources`. Undefined: there is no such field.
 */
export function sourceOf(document: t.DeviceDocument, path: string): t.DeviceSource | undefined {
  const pointer = check.anyText(path, "path").replace(/^\/?/, "/");
  const { defaults, rollouts, unset, fallbacks } = document;
  if (!defaults || !rollouts || !unset || !fallbacks) return { kind: "unknown", name: "" };
  const inherited = defaults.find((each) => each.applies && each.path === pointer);
  if (inherited) return { kind: "group", name: inherited.group };
  if (fallbacks.includes(pointer)) return { kind: "fallback", name: "" };
  const rollout = rollouts[pointer];
  if (rollout) return { kind: "rollout", name: rollout };
  if (hasField(document.desired.values, pointer)) return { kind: "own", name: "" };
  return unset.some((each) => `${pointer}/`.startsWith(`${each}/`)) ? { kind: "unset", name: "" } : undefined;
}
