// Converts the messages of devices to the types of this package.
import { parseLarge } from "./exact-json";
import type { DeviceDocument__Output } from "./generated/holdfast/v1/DeviceDocument";
import type { DeviceSection__Output } from "./generated/holdfast/v1/DeviceSection";
import type { Settings } from "./settings";
import type * as t from "./types";

export class DocumentReader {
  constructor(private readonly settings: Settings) {}

  parse(json: string): unknown {
    return parseLarge(json, this.settings.bigints ? BigInt : numberUnlessRounded);
  }

  object(json: string | undefined): t.JsonObject {
    return json ? (this.parse(json) as t.JsonObject) : {};
  }

  section(section: DeviceSection__Output | null): t.DeviceSection {
    return {
      values: this.object(section?.json),
      revision: BigInt(section?.revision ?? 0),
      point: section?.point ?? "",
      ...(section?.partial && { partial: true as const }),
    };
  }

  document(found: DeviceDocument__Output, device = found.device): t.DeviceDocument {
    return {
      device,
      version: found.version,
      desired: this.section(found.desired),
      reported: this.section(found.reported),
      labels: this.section(found.labels),
      delta: this.object(found.delta),
      ...(found.rowVersion !== undefined && { rowVersion: BigInt(found.rowVersion) }),
    };
  }
}

/** An integer that was written as a number, such as a time in nanoseconds, comes back as one. */
function numberUnlessRounded(digits: string): number | bigint {
  return `${Number(digits)}` === digits ? Number(digits) : BigInt(digits);
}
