// The calls on a device's document. Its key is the device's name, so they share that key's order and token.
import * as check from "../arguments";
import type { DevicesDeleteResponse__Output } from "../generated/holdfast/v1/DevicesDeleteResponse";
import type { DevicesGetResponse__Output } from "../generated/holdfast/v1/DevicesGetResponse";
import type { DevicesSyncResponse__Output } from "../generated/holdfast/v1/DevicesSyncResponse";
import type { DevicesUpdateResponse__Output } from "../generated/holdfast/v1/DevicesUpdateResponse";
import { type Framed, type Level, type Operation, type Read, VIEW_NUMBERS } from "../pipeline/call";
import { LEVEL_NUMBERS, Result } from "../wire/frames";
import { decode, encode } from "../wire/messages";
import { type Binary, Writer } from "../wire/protobuf";
import { orderedKeysOfRead } from "./keys";

/** The numbers of the fields in the message Operation. */
const KINDS = { get: 25, update: 26, delete: 27, sync: 28 };
/** More than a node accepts. A larger update could make its frame too large, which would end the stream. */
const UPDATE_BYTES_MAX = 2 ** 21;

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
  readonly row?: { readonly version: string; readonly desired: string; readonly live?: boolean };
  readonly resetPaths?: readonly string[];
}

function encodable({ ifRevision, ifVersion }: Conditions) {
  return { ifRevision: ifRevision?.toString(), ifVersion: ifVersion === undefined ? undefined : Number(ifVersion) };
}

function responseOf({ device }: Result): Buffer {
  if (!device) throw new TypeError("it is not that of a call on a device");
  return device;
}

abstract class DeviceOperation<Value> implements Framed<Value> {
  abstract readonly kind: number;
  abstract readonly isWrite: boolean;
  readonly key: Binary;
  readonly framed: Framed<Value> = this;
  readonly framedKey = "";
  readonly runKind = undefined;
  sizeBytes: number;

  constructor(protected readonly device: string) {
    this.key = check.key(device, "device");
    this.sizeBytes = this.key.length;
  }

  get hasRequestId(): boolean {
    return this.isWrite;
  }

  abstract body(level: Level, waitedMs: number): Buffer;

  abstract valueFrom(result: Result): Value;
}

type Updated = DevicesUpdateResponse__Output;

export class GetDevice extends DeviceOperation<Result> implements Read {
  readonly name = "get_device";
  readonly isRead = true;
  readonly isWrite = false;
  readonly kind = KINDS.get;
  readonly orderedKeys: Binary[];

  constructor(
    device: string,
    readonly view: "DESIRED" | "VALUES" | "ALL",
    readonly level: Level = "LINEARIZABLE",
    readonly boundMs: number | undefined = undefined,
    orderedKeys?: Binary[],
  ) {
    super(device);
    this.orderedKeys = orderedKeys ?? orderedKeysOfRead(this.key, level);
  }

  asLinearizable(): Read {
    return new GetDevice(this.device, this.view, "LINEARIZABLE", undefined, []);
  }

  body(level: Level): Buffer {
    const writer = new Writer().binary(2, this.key).uint(3, LEVEL_NUMBERS[level]).uint(4, this.boundMs);
    return writer.uint(7, VIEW_NUMBERS[this.view]).finish();
  }

  valueFrom(result: Result): Result {
    const { document, ageMs } = decode<DevicesGetResponse__Output>("DevicesGetResponse", responseOf(result));
    const found = new Result();
    found.document = document;
    const isOfMirror = Number(ageMs) > 0;
    found.level = isOfMirror ? Math.max(LEVEL_NUMBERS.BOUNDED, result.level) : result.level;
    return found;
  }
}

export class UpdateDevice extends DeviceOperation<Updated> implements Operation<Updated> {
  readonly name = "update_device";
  readonly isRead = false;
  readonly isWrite = true;
  readonly level = "LINEARIZABLE";
  readonly kind = KINDS.update;
  readonly orderedKeys = [this.key];

  constructor(
    device: string,
    private readonly patches: Patches,
    private readonly conditions: Conditions,
  ) {
    super(device);
    const { row, desired = row?.desired, reported, labels, resetPaths } = patches;
    for (const [name, json = ""] of Object.entries({ desired, reported, labels, paths: resetPaths?.join() })) {
      this.sizeBytes += Buffer.byteLength(json);
      if (this.sizeBytes > UPDATE_BYTES_MAX) check.invalid(name, "is too large: a section may have only 64 KiB");
    }
  }

  body(_level: Level, waitedMs: number): Buffer {
    const retry = { waitedMs, firstAttempt: waitedMs === 0 };
    const change = { ...this.patches, ...encodable(this.conditions) };
    return encode("DevicesUpdateRequest", { device: this.device, ...change, ...retry });
  }

  valueFrom(result: Result): Updated {
    return decode<Updated>("DevicesUpdateResponse", responseOf(result));
  }

  desiredRevision(updated: Updated): bigint {
    return BigInt(updated.desiredRevision ?? 0);
  }
}

export interface Report {
  readonly since?: string;
  /** JSON text. */
  readonly reported?: string;
  readonly replace?: boolean;
  readonly sequence?: bigint;
}

type Synced = DevicesSyncResponse__Output;

export class SyncDevice extends DeviceOperation<Synced> implements Operation<Synced> {
  readonly name = "sync_device";
  readonly isRead = false;
  readonly isWrite = true;
  readonly level = "LINEARIZABLE";
  readonly kind = KINDS.sync;
  readonly orderedKeys = [this.key];

  constructor(
    device: string,
    private readonly report: Report,
  ) {
    super(device);
    this.sizeBytes += Buffer.byteLength(report.reported ?? "") + Buffer.byteLength(report.since ?? "");
    if (this.sizeBytes > UPDATE_BYTES_MAX) check.invalid("reported", "is too large: a section may have only 64 KiB");
  }

  body(_level: Level, waitedMs: number): Buffer {
    const { since, reported, replace, sequence } = this.report;
    // Without a report, a second attempt is harmless.
    const retry = reported ? { waitedMs, firstAttempt: waitedMs === 0 } : {};
    const report = { since, reported, replace, sequence: sequence?.toString() };
    return encode("DevicesSyncRequest", { device: this.device, ...report, ...retry });
  }

  valueFrom(result: Result): Synced {
    return decode<Synced>("DevicesSyncResponse", responseOf(result));
  }
}

/** Its value says whether there was a document. */
export class DeleteDevice extends DeviceOperation<boolean> implements Operation<boolean> {
  readonly name = "delete_device";
  readonly isRead = false;
  readonly isWrite = true;
  readonly level = "LINEARIZABLE";
  readonly kind = KINDS.delete;
  readonly orderedKeys = [this.key];

  constructor(
    device: string,
    private readonly conditions: Conditions,
  ) {
    super(device);
  }

  body(): Buffer {
    return encode("DevicesDeleteRequest", { device: this.device, ...encodable(this.conditions) });
  }

  valueFrom(result: Result): boolean {
    return decode<DevicesDeleteResponse__Output>("DevicesDeleteResponse", responseOf(result)).deleted;
  }
}
