// The operations that travel on the stream: those on one key, and transactions. The numbers are those of cache.proto,
// and the tests compare the two.

import * as check from "../arguments";
import { unprefixed } from "../errors";
import type { GetTimeResponse__Output } from "../generated/holdfast/v1/GetTimeResponse";
import type { Header__Output } from "../generated/holdfast/v1/Header";
import type { Framed, Level, Operation, Read, Reply, RunKind } from "../pipeline/call";
import type { Bytes } from "../types";
import { LEVEL_NUMBERS, OPERATION_OVERHEAD_BYTES, type Result } from "../wire/frames";
import { decode, toToken } from "../wire/messages";
import { type Binary, NO_BYTES, Reader, Writer } from "../wire/protobuf";

/** A node takes no larger operation, and a far larger one would end the stream for all calls. */
const OPERATION_BYTES_MAX = 2 ** 20 + 4096;
const PUT_OPTIONS_BYTES_MAX = 64;
const TXN_TOUCH_FIELD = 6;
const COMPARE = { key: check.binary, exists: check.flag, revision: check.revision };
const checkStepKind = check.oneOf("get", "put", "delete", "increment");

interface Kind {
  readonly name: string;
  /** Its field in the message Operation. */
  readonly field: number;
}

const GET: Kind = { name: "get", field: 8 };
const PUT: Kind = { name: "put", field: 9 };
const DELETE: Kind = { name: "delete", field: 10 };
const INCREMENT: Kind = { name: "increment", field: 12 };
const TOUCH: Kind = { name: "touch", field: 13 };
const TXN: Kind = { name: "txn", field: 15 };

/** With `removes`, write-behind also deletes the row. */
type Deletion = check.Checked<typeof check.DELETE> & { removes?: boolean; returnsPrevious?: boolean };

export function replyOf<Value>(header: Header__Output | null, value: Value): Reply<Value> {
  const token = header?.token ? toToken(header.token) : undefined;
  return { value, token, stampMs: Number(header?.stampMs ?? 0) };
}

export function isLinearizable(header: Header__Output | null): boolean {
  return header?.level === "LEVEL_LINEARIZABLE";
}

/** Returns the number of the level at which a read was served, or 0. */
export function levelOf(header: Header__Output | null): number {
  return !header || header.level === "LEVEL_UNSPECIFIED" ? 0 : LEVEL_NUMBERS[unprefixed(header.level)];
}

abstract class KeyOperation implements Operation<Result>, Framed<Result> {
  constructor(
    private readonly of: Kind,
    readonly key: Binary,
    readonly orderedKeys: readonly Binary[],
    readonly level: Level,
    protected readonly encoded: Buffer,
    readonly runKind: RunKind | undefined = undefined,
  ) {}

  get name(): string {
    return this.of.name;
  }

  get isRead(): boolean {
    return this.of === GET;
  }

  get isWrite(): boolean {
    return this.of !== GET;
  }

  get hasRequestId(): boolean {
    return this.isWrite;
  }

  get framed(): Framed<Result> {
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

  body(_level: Level): Buffer {
    return this.encoded;
  }
}

class Write extends KeyOperation {
  readonly testedKeys: readonly Binary[] | undefined;

  constructor(kind: Kind, key: Binary, body: Buffer, testsKey: boolean, runKind?: RunKind) {
    super(kind, key, [key], "LINEARIZABLE", body, runKind);
    this.testedKeys = testsKey ? this.orderedKeys : undefined;
  }
}

class Put extends Write {
  lastingValue(): Buffer | undefined {
    let value = NO_BYTES;
    for (const reader = new Reader(this.encoded); reader.next();) {
      if (reader.field === 1) value = reader.bytes();
      else if (reader.field === 2)
        return undefined; // It has a TTL.
      else reader.skip();
    }
    return value;
  }
}

class Transaction extends KeyOperation {
  constructor(
    keys: Binary[],
    readonly testedKeys: Binary[],
    body: Buffer,
  ) {
    super(TXN, keys[0] ?? "", keys, "LINEARIZABLE", body);
  }
}

class Get extends KeyOperation implements Read {
  readonly view = "PLAIN";

  constructor(
    key: Binary,
    level: Level,
    readonly boundMs: number | undefined,
    orderedKeys = orderedKeysOfRead(key, level),
  ) {
    super(GET, key, orderedKeys, level, encodeGet(level, boundMs));
  }

  asLinearizable(): Read {
    return new Get(this.key, "LINEARIZABLE", undefined, []);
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
  writer.optionalInt64(3, options.ifRevision).bool(4, options.ifAbsent).bool(5, options.ifPresent);
  return writer.bool(7, options.cached).finish();
}

function hasCondition({ ifAbsent, ifPresent, ifRevision }: check.Checked<typeof check.PUT>): boolean {
  return ifAbsent || ifPresent || ifRevision !== undefined;
}

function encodeDelete(options: Deletion): Buffer {
  const writer = new Writer(16).optionalInt64(1, options.ifRevision).bool(2, options.returnsPrevious);
  return writer.bool(5, options.removes).finish();
}

function encodeIncrement({ by = 1n, initial, minimum, maximum, ttlMs }: check.Checked<typeof check.INCREMENT>): Buffer {
  const writer = new Writer().optionalInt64(1, by).int64(2, initial);
  return writer.optionalInt64(3, minimum).optionalInt64(4, maximum).uint(5, ttlMs).finish();
}

export function get(key: Binary, options: check.Checked<typeof check.READ>): Read {
  return new Get(key, options.level ?? "LINEARIZABLE", options.boundMs);
}

export function put(key: Binary, value: Bytes, options: check.Checked<typeof check.PUT>): Operation<Result> {
  const isConditional = hasCondition(options);
  // A cached put depends on the state of its key too: it fails while a change is queued.
  const runKind = isConditional || options.cached ? undefined : "put";
  return new Put(PUT, key, encodePut(value, options), isConditional, runKind);
}

export function remove(key: Binary, options: Deletion): Operation<Result> {
  return new Write(DELETE, key, encodeDelete(options), hasCondition(options));
}

export function increment(key: Binary, options: check.Checked<typeof check.INCREMENT>): Operation<Result> {
  const hasBound = options.minimum !== undefined || options.maximum !== undefined;
  return new Write(INCREMENT, key, encodeIncrement(options), true, hasBound ? undefined : "increment");
}

/** ttlMs: 0 for no expiry. */
export function touch(key: Binary, ttlMs: number): Operation<Result> {
  return new Write(TOUCH, key, new Writer(16).optionalInt64(1, BigInt(ttlMs)).finish(), true);
}

/** Restarts the TTL of a key that still has this revision. */
export function touchIf(key: Binary, revision: bigint, ttlMs: number): Operation<Result> {
  const isUnchanged = new Writer().binary(1, key).optionalInt64(2, revision).finish();
  const renewal = new Writer().binary(1, key).message(TXN_TOUCH_FIELD, new Writer(16).uint(1, ttlMs).finish());
  return new Transaction([key], [], new Writer().message(1, isUnchanged).message(2, renewal.finish()).finish());
}

/** A checked compare or step of a transaction. */
export interface TxnPart {
  readonly key: Binary;
  readonly encoded: Buffer;
  readonly testsKey: boolean;
  readonly isIncrement?: boolean;
}

export function compare(given: unknown): TxnPart {
  const { key = "", exists, revision } = check.options(given, COMPARE);
  if ((exists === undefined) === (revision === undefined)) check.invalid("compare", "needs either exists or revision");
  const existence = exists === undefined ? undefined : BigInt(exists);
  const encoded = new Writer().binary(1, key).optionalInt64(2, revision).optionalInt64(3, existence).finish();
  return { key, encoded, testsKey: true };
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
  const isIncrement = op === "increment";
  return { key, encoded: writer.finish(), testsKey: isIncrement || hasCondition(options), isIncrement };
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
  const parts = [...compares, ...then, ...otherwise];
  const testedKeys = parts.filter(({ testsKey }) => testsKey).map(({ key }) => key);
  return new Transaction([...new Set(parts.map(({ key }) => key))], testedKeys, body);
}

/** For Cache.GetTime. */
export function timeRequest(namespace: string, key: Binary | undefined): Buffer {
  const named = new Writer().bytes(1, namespace).binary(2, key ?? "");
  return new Writer().message(1, named.finish()).finish();
}

/** 0 if the response is damaged. */
export function decodeTime(response: Buffer): number {
  try {
    return Number(decode<GetTimeResponse__Output>("GetTimeResponse", response).stampMs);
  } catch {
    return 0;
  }
}
