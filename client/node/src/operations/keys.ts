// The operations that travel on the stream: those on one key, and transactions. Each also knows its unary method,
// for retries at nodes of release 0.4.0. The numbers are those of cache.proto, and the tests compare the two.
import * as check from "../arguments";
import type { DeleteResponse__Output } from "../generated/holdfast/v1/DeleteResponse";
import type { GetResponse__Output } from "../generated/holdfast/v1/GetResponse";
import type { GetTimeResponse__Output } from "../generated/holdfast/v1/GetTimeResponse";
import type { Header__Output } from "../generated/holdfast/v1/Header";
import type { IncrementResponse__Output } from "../generated/holdfast/v1/IncrementResponse";
import type { TxnResponse__Output } from "../generated/holdfast/v1/TxnResponse";
import type { Attempt, Framed, Level, Operation, Reply, RunKind } from "../pipeline/call";
import type { Bytes } from "../types";
import { OPERATION_OVERHEAD_BYTES, Result } from "../wire/frames";
import { decode, toToken } from "../wire/messages";
import { type Binary, NO_BYTES, Writer } from "../wire/protobuf";

/** A node takes no larger operation, and a far larger one would end the stream for all calls. */
const OPERATION_BYTES_MAX = 2 ** 20 + 4096;
const PUT_OPTIONS_BYTES_MAX = 64;
export const LEVEL_NUMBERS = { LINEARIZABLE: 1, SESSION: 2, BOUNDED: 3, ANY: 4 } as const;
const COMPARE = { key: check.binary, exists: check.flag, revision: check.revision };
const checkStepKind = check.oneOf("get", "put", "delete", "increment");

interface Kind {
  readonly method: string;
  /** Its field in the message Operation. */
  readonly field: number;
  /** The field of its unary request that has the request id, or for a read the token. */
  readonly identityField: number;
}

const GET: Kind = { method: "Get", field: 8, identityField: 3 };
const PUT: Kind = { method: "Put", field: 9, identityField: 5 };
const DELETE: Kind = { method: "Delete", field: 10, identityField: 7 };
const INCREMENT: Kind = { method: "Increment", field: 12, identityField: 3 };
const TOUCH: Kind = { method: "Touch", field: 13, identityField: 3 };
const TXN: Kind = { method: "Txn", field: 15, identityField: 5 };

/** The fields that the responses of these methods may have. */
type Response = Pick<GetResponse__Output, "header"> &
  Partial<GetResponse__Output & DeleteResponse__Output & IncrementResponse__Output & TxnResponse__Output>;

export function replyOf<Value>(header: Header__Output | null, value: Value): Reply<Value> {
  const token = header?.token ? toToken(header.token) : undefined;
  return { value, token, stampMs: Number(header?.stampMs ?? 0) };
}

export function isLinearizable(header: Header__Output | null): boolean {
  return header?.level === "LEVEL_LINEARIZABLE";
}

function encodeKey(namespace: string, key: Binary): Buffer {
  return new Writer().bytes(1, namespace).binary(2, key).finish();
}

function toResult(found: { revision?: string; number?: string; value?: Buffer; ttlMs?: string }): Result {
  const result = new Result();
  result.revision = BigInt(found.revision ?? 0);
  result.number = BigInt(found.number ?? 0);
  result.ttlMs = Number(found.ttlMs ?? 0);
  result.value = found.value;
  return result;
}

abstract class KeyOperation implements Operation<Result>, Framed {
  constructor(
    private readonly of: Kind,
    readonly key: Binary,
    readonly orderedKeys: readonly Binary[],
    readonly level: Level,
    protected readonly encoded: Buffer,
    readonly runKind: RunKind | undefined = undefined,
  ) {}

  get isRead(): boolean {
    return this.of === GET;
  }

  get isWrite(): boolean {
    return this.of !== GET;
  }

  get hasRequestId(): boolean {
    return this.isWrite;
  }

  get framed(): Framed {
    return this;
  }

  get kind(): number {
    return this.of.field;
  }

  get framedKey(): Binary {
    return this.of === TXN ? "" : this.key;
  }

  get sizeBytes(): number {
    return OPERATION_OVERHEAD_BYTES + this.key.length + this.encoded.length;
  }

  get path(): string {
    return `/holdfast.v1.Cache/${this.of.method}`;
  }

  body(_level: Level): Buffer {
    return this.encoded;
  }

  request({ namespace, level, token, requestId }: Attempt): Buffer {
    const target = this.of === TXN ? Buffer.from(namespace) : encodeKey(namespace, this.key);
    const writer = new Writer(this.sizeBytes + 128).message(1, target).message(2, this.body(level));
    return writer.message(this.of.identityField, requestId ?? token).finish();
  }

  reply(bytes: Buffer): Reply<Result> {
    const response = decode<Response>(`${this.of.method}Response`, bytes);
    const result = toResult(response.item ?? response);
    result.deleted = Number(response.deleted ?? 0);
    if (response.item) result.value = Buffer.from(response.item.value);
    if (response.result) {
      result.txn = { succeeded: response.result.succeeded, results: response.result.results.map(toResult) };
    }
    return { ...replyOf(response.header, result), isLinearizable: this.isRead && isLinearizable(response.header) };
  }
}

class Write extends KeyOperation {
  constructor(kind: Kind, key: Binary, body: Buffer, runKind?: RunKind) {
    super(kind, key, [key], "LINEARIZABLE", body, runKind);
  }
}

class Transaction extends KeyOperation {
  constructor(keys: Binary[], body: Buffer) {
    super(TXN, keys[0] ?? "", keys, "LINEARIZABLE", body);
  }
}

class Get extends KeyOperation {
  constructor(
    key: Binary,
    level: Level,
    private readonly boundMs: number | undefined,
  ) {
    super(GET, key, orderedKeysOfRead(key, level), level, encodeGet(level, boundMs));
  }

  override body(level: Level): Buffer {
    return level === this.level ? this.encoded : encodeGet(level, this.boundMs);
  }
}

/** BOUNDED and ANY promise no order, so they wait for nothing. */
export function orderedKeysOfRead(key: Binary, level: Level): Binary[] {
  return level === "LINEARIZABLE" || level === "SESSION" ? [key] : [];
}

function encodeGet(level: Level, boundMs: number | undefined): Buffer {
  if (level === "LINEARIZABLE" && !boundMs) return NO_BYTES;
  return new Writer(32).uint(1, LEVEL_NUMBERS[level]).uint(2, boundMs).finish();
}

function encodePut(value: Bytes, options: check.Checked<typeof check.PUT>): Buffer {
  const writer = new Writer(Buffer.byteLength(value) + PUT_OPTIONS_BYTES_MAX).bytes(1, value).uint(2, options.ttlMs);
  return writer.optionalInt64(3, options.ifRevision).bool(4, options.ifAbsent).bool(5, options.ifPresent).finish();
}

function encodeDelete(options: check.Checked<typeof check.DELETE>): Buffer {
  return new Writer(16).optionalInt64(1, options.ifRevision).finish();
}

function encodeIncrement({ by = 1n, initial, minimum, maximum, ttlMs }: check.Checked<typeof check.INCREMENT>): Buffer {
  const writer = new Writer().int64(1, by).int64(2, initial);
  return writer.optionalInt64(3, minimum).optionalInt64(4, maximum).uint(5, ttlMs).finish();
}

export function get(key: Binary, options: check.Checked<typeof check.READ>): Operation<Result> {
  return new Get(key, options.level ?? "LINEARIZABLE", options.boundMs);
}

export function put(key: Binary, value: Bytes, options: check.Checked<typeof check.PUT>): Operation<Result> {
  const hasCondition = options.ifAbsent || options.ifPresent || options.ifRevision !== undefined;
  return new Write(PUT, key, encodePut(value, options), hasCondition ? undefined : "put");
}

export function remove(key: Binary, options: check.Checked<typeof check.DELETE>): Operation<Result> {
  return new Write(DELETE, key, encodeDelete(options));
}

export function increment(key: Binary, options: check.Checked<typeof check.INCREMENT>): Operation<Result> {
  const hasBound = options.minimum !== undefined || options.maximum !== undefined;
  return new Write(INCREMENT, key, encodeIncrement(options), hasBound ? undefined : "increment");
}

/** ttlMs: 0 for no expiry. */
export function touch(key: Binary, ttlMs: number): Operation<Result> {
  return new Write(TOUCH, key, new Writer(16).uint(1, ttlMs).finish());
}

/** A checked compare or step of a transaction. */
export interface TxnPart {
  readonly key: Binary;
  readonly encoded: Buffer;
  readonly isIncrement?: boolean;
}

export function compare(given: unknown): TxnPart {
  const { key = "", exists, revision } = check.options(given, COMPARE);
  if ((exists === undefined) === (revision === undefined)) check.invalid("compare", "needs either exists or revision");
  const existence = exists === undefined ? undefined : BigInt(exists);
  return { key, encoded: new Writer().binary(1, key).optionalInt64(2, revision).optionalInt64(3, existence).finish() };
}

export function step(given: unknown): TxnPart {
  const { op, key: name, ...options } = Object(given);
  const key = check.binary(name, "key");
  const writer = new Writer().binary(1, key);
  switch (checkStepKind(op, "op")) {
    case "get":
      check.options(options, {});
      writer.message(2, NO_BYTES);
      break;
    case "put": {
      const { value, ...conditions } = options;
      writer.message(3, encodePut(check.bytes(value, "value"), check.options(conditions, check.PUT)));
      break;
    }
    case "delete":
      writer.message(4, encodeDelete(check.options(options, check.DELETE)));
      break;
    case "increment":
      writer.message(5, encodeIncrement(check.options(options, check.INCREMENT)));
      break;
  }
  return { key, encoded: writer.finish(), isIncrement: op === "increment" };
}

export function txn(compares: TxnPart[], then: TxnPart[], otherwise: TxnPart[]): Operation<Result> {
  const writer = new Writer();
  for (const { encoded } of compares) writer.message(1, encoded);
  for (const { encoded } of then) writer.message(2, encoded);
  for (const { encoded } of otherwise) writer.message(3, encoded);
  const body = writer.finish();
  if (body.length + OPERATION_OVERHEAD_BYTES > OPERATION_BYTES_MAX) {
    check.invalid("txn", `may have 1 MiB, but has ${body.length} bytes`);
  }
  const keys = [...new Set([...compares, ...then, ...otherwise].map(({ key }) => key))];
  return new Transaction(keys, body);
}

/** For Cache.GetTime. */
export function timeRequest(namespace: string, key: Binary | undefined): Buffer {
  return new Writer().message(1, encodeKey(namespace, key ?? "")).finish();
}

/** 0 if the response is damaged. */
export function decodeTime(response: Buffer): number {
  try {
    return Number(decode<GetTimeResponse__Output>("GetTimeResponse", response).stampMs);
  } catch {
    return 0;
  }
}
