// Converts the messages of devices to the types of this package.
import { parseLarge } from "./exact-json";
import type { DeviceDocument__Output } from "./generated/holdfast/v1/DeviceDocument";
import type { DeviceSection__Output } from "./generated/holdfast/v1/DeviceSection";
import type { Settings } from "./settings";
import type * as t from "./types";

export class DocumentReader {
  private hasWarned = false;

  constructor(private readonly settings: Settings) {}

  /** Bigints are not the default, because they would break a program's arithmetic and its `JSON.stringify`. */
  parse(json: string): unknown {
    return parseLarge(json, this.settings.bigints ? BigInt : (digits) => this.rounded(digits));
  }

  object(json: string | undefined): t.JsonObject {
    return json ? (this.parse(json) as t.JsonObject) : {};
  }

  section(section: DeviceSection__Output | null): t.DeviceSection {
    return {
      values: this.object(section?.json),
      revision: BigInt(section?.revision ?? 0),
      point: section?.point ?? "",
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

  private rounded(digits: string): number {
    if (!this.hasWarned) {
      this.hasWarned = true;
      this.settings.log("warn", "a device has an integer beyond 2^53, which is rounded: connect with bigints: true");
    }
    return Number(digits);
  }
}
