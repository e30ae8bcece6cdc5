// The unary calls on a device's document. Its key is the device's name, so they share that key's order and token.
import { randomUUID } from "node:crypto";
import * as check from "../arguments";
import type { DeviceDocument__Output } from "../generated/holdfast/v1/DeviceDocument";
import type { DevicesDeleteResponse__Output } from "../generated/holdfast/v1/DevicesDeleteResponse";
import type { DevicesGetResponse__Output } from "../generated/holdfast/v1/DevicesGetResponse";
import type { DevicesUpdateResponse__Output } from "../generated/holdfast/v1/DevicesUpdateResponse";
import type { Attempt, Level, Operation, Reply } from "../pipeline/call";
import { decode, decodeToken, encode, type Token } from "../wire/messages";
import type { Binary } from "../wire/protobuf";
import { LEVEL_NUMBERS, orderedKeysOfRead } from "./keys";

export interface Conditions {
  readonly ifRevision?: bigint;
  readonly ifVersion?: bigint;
}

/** The patches are JSON text. */
export interface Patches {
  readonly desired?: string;
  readonly reported?: string;
  readonly labels?: string;
  readonly replace?: boolean;
}

/** Nodes up to release 0.4.0 send none. */
export function optionalToken(bytes: Buffer): Token | undefined {
  return bytes.length ? decodeToken(bytes) : undefined;
}

function encodable({ ifRevision, ifVersion }: Conditions) {
  return { ifRevision: ifRevision?.toString(), ifVersion: ifVersion === undefined ? undefined : Number(ifVersion) };
}

abstract class DeviceOperation {
  readonly key: Binary;
  readonly framed = undefined;
  readonly hasRequestId = false;

  constructor(protected readonly device: string) {
    this.key = check.key(device, "device");
  }

  get sizeBytes(): number {
    return this.key.length;
  }
}

export class GetDevice extends DeviceOperation implements Operation<DeviceDocument__Output | null> {
  readonly isRead = true;
  readonly isWrite = false;
  readonly path = "/holdfast.v1.Devices/Get";
  readonly orderedKeys: Binary[];

  constructor(
    device: string,
    readonly level: Level = "LINEARIZABLE",
    private readonly boundMs?: number,
  ) {
    super(device);
    this.orderedKeys = orderedKeysOfRead(this.key, level);
  }

  request({ namespace, level, token }: Attempt): Buffer {
    const read = { level: LEVEL_NUMBERS[level], boundMs: this.boundMs, token, withToken: true };
    return encode("DevicesGetRequest", { namespace, device: this.device, ...read });
  }

  reply(response: Buffer, { level }: Attempt): Reply<DeviceDocument__Output | null> {
    const { document, token } = decode<DevicesGetResponse__Output>("DevicesGetResponse", response);
    return { value: document, token: optionalToken(token), isLinearizable: level === "LINEARIZABLE" };
  }
}

/** The document remembers the id of an update, so its retries count once. */
export class UpdateDevice extends DeviceOperation implements Operation<DevicesUpdateResponse__Output> {
  readonly isRead = false;
  readonly isWrite = true;
  readonly level = "LINEARIZABLE";
  readonly path = "/holdfast.v1.Devices/Update";
  readonly orderedKeys = [this.key];
  private readonly requestId = randomUUID();

  constructor(
    device: string,
    private readonly patches: Patches,
    private readonly conditions: Conditions,
  ) {
    super(device);
  }

  override get sizeBytes(): number {
    const { desired = "", reported = "", labels = "" } = this.patches;
    return this.key.length + desired.length + reported.length + labels.length;
  }

  request({ namespace, waitedMs }: Attempt): Buffer {
    const retry = { requestId: this.requestId, waitedMs, firstAttempt: waitedMs === 0 };
    const change = { ...this.patches, ...encodable(this.conditions) };
    return encode("DevicesUpdateRequest", { namespace, device: this.device, ...change, ...retry, withToken: true });
  }

  reply(response: Buffer): Reply<DevicesUpdateResponse__Output> {
    const updated = decode<DevicesUpdateResponse__Output>("DevicesUpdateResponse", response);
    return { value: updated, token: optionalToken(updated.token) };
  }
}

/** Reads the document, and then deletes only that one: an attempt that arrives late must spare its successor. */
export class DeleteDevice extends DeviceOperation implements Operation<boolean> {
  readonly isRead = false;
  readonly level = "LINEARIZABLE";
  readonly orderedKeys = [this.key];
  private readonly read = new GetDevice(this.device);
  /** Undefined until the document has been read. */
  private createdMs: string | undefined;

  constructor(
    device: string,
    private readonly conditions: Conditions,
  ) {
    super(device);
  }

  get isWrite(): boolean {
    return this.createdMs !== undefined;
  }

  get path(): string {
    return this.isWrite ? "/holdfast.v1.Devices/Delete" : this.read.path;
  }

  request(attempt: Attempt): Buffer {
    if (!this.isWrite) return this.read.request(attempt);
    const target = { namespace: attempt.namespace, device: this.device, createdMs: this.createdMs };
    return encode("DevicesDeleteRequest", { ...target, ...encodable(this.conditions), withToken: true });
  }

  reply(response: Buffer, attempt: Attempt): Reply<boolean> {
    if (!this.isWrite) {
      const found = this.read.reply(response, attempt);
      this.createdMs = found.value?.createdMs;
      return { ...found, value: found.value ? undefined : false };
    }
    const { deleted, token } = decode<DevicesDeleteResponse__Output>("DevicesDeleteResponse", response);
    // If the document is gone after a lost attempt, that attempt is taken to have deleted it.
    return { value: deleted || attempt.waitedMs > 0, token: optionalToken(token) };
  }
}
