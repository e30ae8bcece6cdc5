// Converts the messages of devices to the types of this package.
import type { DeviceDocument__Output } from "./generated/holdfast/v1/DeviceDocument";
import type { DeviceSection__Output } from "./generated/holdfast/v1/DeviceSection";
import type * as t from "./types";

export function parse(json: string | undefined): t.JsonObject {
  return json ? JSON.parse(json) : {};
}

export function toSection(section: DeviceSection__Output | null): t.DeviceSection {
  return { values: parse(section?.json), revision: BigInt(section?.revision ?? 0), point: section?.point ?? "" };
}

export function toDocument(found: DeviceDocument__Output, device = found.device): t.DeviceDocument {
  return {
    device,
    version: found.version,
    desired: toSection(found.desired),
    reported: toSection(found.reported),
    labels: toSection(found.labels),
    delta: parse(found.delta),
    ...(found.rowVersion !== undefined && { rowVersion: BigInt(found.rowVersion) }),
  };
}
