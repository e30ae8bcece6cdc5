// The calls on a device's document. Its key is the device's name, so they share that key's order and token.
import { randomUUID } from "node:crypto";
import * as check from "../arguments";
import type { DevicesDeleteResponse__Output } from "../generated/holdfast/v1/DevicesDeleteResponse";
import type { DevicesGetResponse__Output } from "../generated/holdfast/v1/DevicesGetResponse";
import type { DevicesSyncResponse__Output } from "../generated/holdfast/v1/DevicesSyncResponse";
import type { DevicesUpdateResponse__Output } from "../generated/holdfast/v1/DevicesUpdateResponse";
import {
  type Attempt,
  type Framed,
  type Level,
  type Operation,
  type Read,
  type Reply,
  VIEW_NUMBERS,
} from "../pipeline/call";
import { LEVEL_NUMBERS, Result } from "../wire/frames";
import { decode, decodeToken, encode, type Token } from "../wire/messages";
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

/** Nodes up to release 0.4.0 send none. */
export function optionalToken(bytes: Buffer): Token | undefined {
  return bytes.length ? decodeToken(bytes) : undefined;
}

function encodable({ ifRevision, ifVersion }: Conditions) {
  return { ifRevision: ifRevision?.toString(), ifVersion: ifVersion === undefined ? undefined : Number(ifVersion) };
}

/** A frame and a unary call carry the same messages, except for the namespace and the tokens. */
abstract class DeviceOperation<Value> implements Framed {
  abstract readonly kind: number;
  abstract readonly isWrite: boolean;
  readonly key: Binary;
  readonly framed: Framed = this;
  readonly framedKey = "";
  readonly runKind = undefined;
  readonly isForDevice = true;
  sizeBytes: number;

  constructor(protected readonly device: string) {
    this.key = check.key(device, "device");
    this.sizeBytes = this.key.length;
  }

  /** Older nodes and unary calls take none, so the request itself also makes a retry count once. */
  get hasRequestId(): boolean {
    return this.isWrite;
  }

  /** unary: absent in a frame. */
  abstract body(level: Level, waitedMs: number, unary?: Attempt): Buffer;

  abstract parse(response: Buffer, isInDoubt: boolean): Reply<Value>;

  valueFrom({ device }: Result, isInDoubt: boolean): Value | undefined {
    if (!device) throw new TypeError("it is not that of a call on a device");
    return this.parse(device, isInDoubt).value;
  }

  request(attempt: Attempt): Buffer {
    return this.body(attempt.level, attempt.waitedMs, attempt);
  }

  reply(response: Buffer, { level, waitedMs }: Attempt): Reply<Value> {
    const isLinearizable = this.kind === KINDS.get && level === "LINEARIZABLE";
    return { ...this.parse(response, waitedMs > 0), isLinearizable };
  }

  protected target(unary: Attempt | undefined) {
    return unary ? { device: this.device, namespace: unary.namespace, withToken: true } : { device: this.device };
  }
}

type Updated = DevicesUpdateResponse__Output;

export class GetDevice extends DeviceOperation<Result> implements Read {
  readonly name = "get_device";
  readonly isRead = true;
  readonly isWrite = false;
  readonly kind = KINDS.get;
  readonly path = "/holdfast.v1.Devices/Get";
  readonly orderedKeys: Binary[];

  constructor(
    device: string,
    readonly view: "DESIRED" | "VALUES",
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

  override valueFrom(result: Result, isInDoubt: boolean): Result {
    const found = super.valueFrom(result, isInDoubt) as Result;
    found.level = Math.max(found.level, result.level);
    return found;
  }

  body(level: Level, _waitedMs: number, unary?: Attempt): Buffer {
    const writer = new Writer().binary(2, this.key).uint(3, LEVEL_NUMBERS[level]).uint(4, this.boundMs);
    if (unary) writer.bytes(1, unary.namespace).message(5, unary.token).bool(6, true);
    return writer.uint(7, VIEW_NUMBERS[this.view]).finish();
  }

  parse(response: Buffer): Reply<Result> {
    const { document, token, ageMs } = decode<DevicesGetResponse__Output>("DevicesGetResponse", response);
    const found = new Result();
    found.document = document;
    if (Number(ageMs) > 0) found.level = LEVEL_NUMBERS.BOUNDED; // This response names no level.
    return { value: found, token: optionalToken(token) };
  }
}

/** The document remembers the id of an update, so its retries count once. */
export class UpdateDevice extends DeviceOperation<Updated> implements Operation<Updated> {
  readonly name = "update_device";
  readonly isRead = false;
  readonly isWrite = true;
  readonly level = "LINEARIZABLE";
  readonly kind = KINDS.update;
  readonly path = "/holdfast.v1.Devices/Update";
  readonly orderedKeys = [this.key];
  private readonly requestId = randomUUID();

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

  body(_level: Level, waitedMs: number, unary?: Attempt): Buffer {
    const retry = { requestId: this.requestId, waitedMs, firstAttempt: waitedMs === 0 };
    const change = { ...this.patches, ...encodable(this.conditions) };
    return encode("DevicesUpdateRequest", { ...this.target(unary), ...change, ...retry });
  }

  parse(response: Buffer): Reply<Updated> {
    const updated = decode<Updated>("DevicesUpdateResponse", response);
    return { value: updated, token: optionalToken(updated.token) };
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
  readonly isSync = true;
  readonly level = "LINEARIZABLE";
  readonly kind = KINDS.sync;
  readonly path = "/holdfast.v1.Devices/Sync";
  readonly orderedKeys = [this.key];
  /** Without a report, a second attempt is harmless. */
  private readonly requestId: string | undefined;

  constructor(
    device: string,
    private readonly report: Report,
  ) {
    super(device);
    this.requestId = report.reported && randomUUID();
    this.sizeBytes += Buffer.byteLength(report.reported ?? "") + Buffer.byteLength(report.since ?? "");
    if (this.sizeBytes > UPDATE_BYTES_MAX) check.invalid("reported", "is too large: a section may have only 64 KiB");
  }

  body(_level: Level, waitedMs: number, unary?: Attempt): Buffer {
    const { since, reported, replace, sequence } = this.report;
    const retry = reported ? { requestId: this.requestId, waitedMs, firstAttempt: waitedMs === 0 } : {};
    const report = { since, reported, replace, sequence: sequence?.toString() };
    return encode("DevicesSyncRequest", { ...this.target(unary), ...report, ...retry });
  }

  parse(response: Buffer): Reply<Synced> {
    return { value: decode<Synced>("DevicesSyncResponse", response), token: undefined };
  }
}

/** Reads the document, and then deletes only that one: an attempt that arrives late must spare its successor. */
export class DeleteDevice extends DeviceOperation<boolean> implements Operation<boolean> {
  readonly name = "delete_device";
  readonly isRead = false;
  readonly level = "LINEARIZABLE";
  readonly orderedKeys = [this.key];
  private readonly read = new GetDevice(this.device, "DESIRED");
  /** Undefined until the document has been read. */
  private createdMs: string | undefined;
  /** There was no document, but the device may still have settings and a row. */
  private uncached: true | undefined;

  constructor(
    device: string,
    private readonly conditions: Conditions,
  ) {
    super(device);
  }

  get isWrite(): boolean {
    return this.createdMs !== undefined;
  }

  get kind(): number {
    return this.isWrite ? KINDS.delete : this.read.kind;
  }

  get path(): string {
    return this.isWrite ? "/holdfast.v1.Devices/Delete" : this.read.path;
  }

  body(level: Level, waitedMs: number, unary?: Attempt): Buffer {
    if (!this.isWrite) return this.read.body(level, waitedMs, unary);
    const conditions = { ...encodable(this.conditions), createdMs: this.createdMs, uncached: this.uncached };
    return encode("DevicesDeleteRequest", { ...this.target(unary), ...conditions });
  }

  parse(response: Buffer, isInDoubt: boolean): Reply<boolean> {
    if (!this.isWrite) {
      const found = this.read.parse(response);
      const document = found.value?.document;
      this.createdMs = document?.createdMs;
      if (!document && this.conditions.ifRevision === undefined && this.conditions.ifVersion === undefined) {
        this.uncached = true;
        this.createdMs = "1"; // with this time, an older node deletes nothing
      }
      return { ...found, value: this.isWrite ? undefined : false };
    }
    const { deleted, token } = decode<DevicesDeleteResponse__Output>("DevicesDeleteResponse", response);
    // If the document is gone after a lost attempt, that attempt is taken to have deleted it.
    return { value: deleted || (isInDoubt && !this.uncached), token: optionalToken(token) };
  }
}
