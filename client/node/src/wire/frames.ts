// The messages of Cache.Stream. The numbers are those of cache.proto, and the tests compare the two.

import type { Failure } from "../errors";
import type { DeviceDocument__Output } from "../generated/holdfast/v1/DeviceDocument";
import type { StoredPrefixes__Output } from "../generated/holdfast/v1/StoredPrefixes";
import type { Welcome__Output } from "../generated/holdfast/v1/Welcome";
import type { Entry } from "../session/positions";
import { decode, decodeFailure, encode } from "./messages";
import { type Binary, bytesFieldSize, Reader, uintFieldSize, Writer } from "./protobuf";

/** The most that an operation adds to a frame, besides its key and body. */
export const OPERATION_OVERHEAD_BYTES = 32;
export const PING = new Writer().bool(7, true).finish();
export const LEVEL_NUMBERS = { LINEARIZABLE: 1, SESSION: 2, BOUNDED: 3, ANY: 4 } as const;
/** Nodes ignore any further traces of a frame. */
const TRACES_MAX = 128;

/** The headers of W3C Trace Context. */
export type TraceHeaders = { readonly traceparent: string; readonly tracestate?: string };

export interface FramedOperation {
  readonly sequence: number;
  readonly key: Binary;
  /** 0 for a read, and for a call on a device. */
  readonly notAfterMs: number;
  /** The number of its field in the oneof `kind`, and that field's message. */
  readonly kind: number;
  readonly body: Buffer;
  readonly trace?: TraceHeaders;
}

export interface Frame {
  readonly namespace: string;
  readonly operations: readonly FramedOperation[];
  readonly token: Buffer | undefined;
  readonly answeredBelow: number;
  readonly timeoutMs: number;
  readonly forward: boolean;
}

/** The answer to one operation, or to one step of a transaction. */
export class Result {
  sequence = 0;
  failure: Failure | undefined = undefined;
  revision = 0n;
  value: Buffer | undefined = undefined;
  number = 0n;
  ttlMs = 0;
  deleted = 0;
  txn: { succeeded: boolean; results: Result[] } | undefined = undefined;
  /** The encoded response to a call on a device. */
  device: Buffer | undefined = undefined;
  /** What the get of a device has found. */
  document: DeviceDocument__Output | null = null;
  /** The number of the level at which a read was served. A mirror may lower the level that was asked for. */
  level = 0;
}

/** Results from one state of one replica. */
export class Answers {
  readonly results: Result[] = [];
  token: Entry | undefined = undefined;
  level = 0;
  stampMs = 0;
  leader = 0;
}

export class StreamResponse {
  welcome: Welcome__Output | undefined = undefined;
  readonly answers: Answers[] = [];
  goodbye = false;
  pong = false;
  stored: StoredPrefixes__Output | undefined = undefined;
  throttled = false;
}

export function encodeHello(session: Buffer): Buffer {
  return encode("StreamRequest", { hello: { session, client: "holdfast-client for Node.js" } });
}

export function encodeFrame(frame: Frame): Buffer {
  let capacity = 128 + frame.namespace.length + (frame.token?.length ?? 0);
  for (const { key, body } of frame.operations) capacity += OPERATION_OVERHEAD_BYTES + key.length + body.length;
  const writer = new Writer(capacity).bytes(2, frame.namespace);
  for (const { sequence, key, notAfterMs, kind, body } of frame.operations) {
    const keySize = key ? bytesFieldSize(2, key.length) : 0;
    const size = uintFieldSize(sequence) + keySize + uintFieldSize(notAfterMs) + bytesFieldSize(kind, body.length);
    writer.begin(3, size).uint(1, sequence).binary(2, key).uint(3, notAfterMs).message(kind, body);
  }
  writer.message(4, frame.token).uint(5, frame.answeredBelow).uint(6, frame.timeoutMs);
  let traces = 0;
  for (const { sequence, trace } of frame.operations) {
    if (!trace || ++traces > TRACES_MAX) continue;
    const { traceparent, tracestate = "" } = trace;
    writer.message(12, new Writer().uint(1, sequence).bytes(2, traceparent).bytes(3, tracestate).finish());
  }
  return writer.bool(14, frame.forward).finish();
}

export function decodeResponse(bytes: Buffer): StreamResponse {
  const response = new StreamResponse();
  for (const reader = new Reader(bytes); reader.next();) {
    if (reader.field === 2) response.answers.push(readAnswers(reader.message()));
    else if (reader.field === 1) response.welcome = decode("Welcome", reader.bytes());
    else if (reader.field === 3) response.goodbye = reader.uint() !== 0;
    else if (reader.field === 4) response.pong = reader.uint() !== 0;
    else if (reader.field === 5) response.stored = decode("StoredPrefixes", reader.bytes());
    else if (reader.field === 7) response.throttled = reader.uint() !== 0;
    else reader.skip();
  }
  return response;
}

function readAnswers(reader: Reader): Answers {
  const answers = new Answers();
  while (reader.next()) {
    if (reader.field === 1) answers.results.push(readResult(reader.message()));
    else if (reader.field === 2) answers.token = readEntry(reader.message());
    else if (reader.field === 3) answers.level = reader.uint();
    else if (reader.field === 7) answers.stampMs = reader.uint();
    else if (reader.field === 8) answers.leader = reader.uint();
    else reader.skip();
  }
  for (const result of answers.results) result.level = answers.level;
  return answers;
}

function readEntry(reader: Reader): Entry {
  const entry = { start: "", end: "", group: 0, index: 0 };
  while (reader.next()) {
    if (reader.field === 1) entry.start = reader.binary();
    else if (reader.field === 2) entry.end = reader.binary();
    else if (reader.field === 3) entry.group = reader.uint();
    else if (reader.field === 4) entry.index = reader.uint();
    else reader.skip();
  }
  return entry;
}

function readResult(reader: Reader): Result {
  const result = new Result();
  while (reader.next()) {
    if (reader.field === 1) result.sequence = reader.uint();
    else if (reader.field === 3) result.revision = reader.uint64();
    // A copy, because callers keep values, and a view would keep the whole response.
    else if (reader.field === 4) result.value = Buffer.from(reader.bytes());
    else if (reader.field === 5) result.number = reader.int64();
    else if (reader.field === 6) result.ttlMs = reader.uint();
    else if (reader.field === 7) result.deleted = reader.uint();
    else if (reader.field === 10) result.txn = readTxnResult(reader.message());
    else if (reader.field >= 15 && reader.field <= 18) result.device = reader.bytes();
    else if (reader.field === 2) result.failure = decodeFailure(reader.bytes());
    else reader.skip();
  }
  if (result.failure?.reason === "CONDITION_FAILED" && result.revision) {
    result.failure = { ...result.failure, revision: result.revision };
  }
  return result;
}

function readTxnResult(reader: Reader): Result["txn"] {
  const txn = { succeeded: false, results: [] as Result[] };
  while (reader.next()) {
    if (reader.field === 1) txn.succeeded = reader.uint() !== 0;
    else if (reader.field === 2) txn.results.push(readResult(reader.message()));
    else reader.skip();
  }
  return txn;
}
