// What the pipeline carries: operations, the calls that wait for them, and runs of calls that travel together.

import type { Failure } from "../errors";
import type { Exchange } from "../network/exchange";
import type { CallOptions } from "../types";
import type { Result, TraceHeaders } from "../wire/frames";
import type { Token } from "../wire/messages";
import type { Binary } from "../wire/protobuf";
import { Attempts } from "./attempts";
import { Fifo } from "./fifo";

export type Level = "LINEARIZABLE" | "SESSION" | "BOUNDED" | "ANY";

export interface SubmitOptions extends CallOptions {
  /** The client's own work has no telemetry, and does not keep the process alive. */
  readonly isBackground?: boolean;
  /** Selects failures that end the call although they may pass. */
  readonly isFinal?: (failure: Failure) => boolean;
  readonly trace?: TraceHeaders;
}

/** One attempt of an operation as a unary call. */
export interface Attempt {
  readonly namespace: string;
  /** It may be stronger than the level of the operation. */
  readonly level: Level;
  /** For the level SESSION. */
  readonly token: Buffer | undefined;
  /** The message RequestId, if the operation takes one. */
  readonly requestId: Buffer | undefined;
}

/** What a unary response says. */
export interface Reply<Value> {
  readonly value: Value;
  readonly token: Token | undefined;
  readonly isLinearizable?: boolean;
  readonly stampMs?: number;
}

/** Keeps all pages in the cluster that has answered the first one, because a cursor means nothing in another cluster. */
export class Pages {
  /** That of the session at the latest attempt. */
  generation = 0;
  hasBegun = false;
}

/** What a caller asks for. It holds copies of the caller's bytes, so every attempt sends the same. */
export interface Operation<Value = unknown> {
  /** Its name in spans and metrics. */
  readonly name: string;
  /** Whether it only reads, so that it may run beside other reads of its key. */
  readonly isRead: boolean;
  /** Whether its next request can have an effect. */
  readonly isWrite: boolean;
  /** Whether the nodes recognise a retry by session and sequence. */
  readonly hasRequestId: boolean;
  /** LINEARIZABLE for a write. */
  readonly level: Level;
  /** The key that decides its shard. Undefined: it has many shards. */
  readonly key: Binary | undefined;
  /** The keys at which it takes its turn, each once. */
  readonly orderedKeys: readonly Binary[];
  /** About what it adds to a frame, or has as a request. */
  readonly sizeBytes: number;
  /** Undefined: it is a UnaryOperation. */
  readonly framed: Framed<Value> | undefined;
  /** The keys whose existence decides its result. */
  readonly testedKeys?: readonly Binary[];
  readonly deletedPrefix?: Binary;
  /** Other calls wait for this one, so it skips the limits on waiting and unary calls. */
  readonly isUrgent?: boolean;
  /** Returns a view of the value, if it is a put without a TTL. */
  lastingValue?(): Buffer | undefined;
  /** Returns the revision of the settings that a device's report has found, or else 0. */
  desiredRevision?(result: Value): bigint;
}

/** An operation whose attempts are gRPC calls of their own, outside the stream. */
export interface UnaryOperation<Value = unknown> extends Operation<Value> {
  readonly framed: undefined;
  /** Of a page: what it shares with the other pages. */
  readonly pages?: Pages;
  /** Of its method. */
  readonly path: string;
  request(attempt: Attempt): Buffer;
  reply(response: Buffer): Reply<Value>;
}

/** The forms in which a key can be read: as its value, or as a view of a device's document. No near cache holds ALL. */
export const VIEW_NUMBERS = { PLAIN: 0, DESIRED: 1, VALUES: 2, ALL: 0 } as const;
export type View = keyof typeof VIEW_NUMBERS;

/** The read of one key or device. */
export interface Read extends Operation<Result> {
  readonly key: Binary;
  readonly view: View;
  readonly boundMs: number | undefined;
  /** Returns the same read at the level LINEARIZABLE, but outside the order of its key. */
  asLinearizable(): Read;
}

export type RunKind = "put" | "increment";

/** An operation as a part of a frame. */
export interface Framed<Value = unknown> {
  /** The number of its field in the message Operation. */
  readonly kind: number;
  /** Empty for a transaction or a call on a device, whose body has the keys. */
  readonly framedKey: Binary;
  /**
   * Consecutive writes of a key with the same value here may share a frame. Undefined: it may fail by the state of its
   * key. A shard records no failure, so after a lost answer its retry could succeed behind later writes.
   */
  readonly runKind: RunKind | undefined;
  /**
   * level: it may be stronger than that of the operation.
   * waitedMs: the time since the first attempt, if an earlier one may have taken effect. Otherwise 0.
   */
  body(level: Level, waitedMs: number): Buffer;
  /** Makes the call's value, which by default is the Result. Without a value, the operation has a further request. */
  valueFrom?(result: Result): Value | undefined;
}

export class Call extends Attempts {
  level: Level;
  /** With a request id: the same in all attempts, and 0 before the first. Otherwise that of its latest attempt. */
  sequence = 0;
  notAfterMs = 0;
  firstSentAt = 0;
  claimCountAtSend = 0;
  clockCorrections = 0;
  /** An attempt is unanswered. */
  isSent = false;
  isDone = false;
  /** It has succeeded or failed its condition, so no earlier write of its key may follow. */
  isDecided = false;
  /** Of the attempt that has just ended, until its run decides what follows. */
  failure: Failure | undefined = undefined;
  exchange: Exchange | undefined = undefined;
  run: Run | undefined = undefined;
  /** The keys at which it has its turn. */
  readonly turns: KeyQueue[] = [];

  constructor(
    readonly operation: Operation,
    began: number,
    timeoutMs: number,
    readonly options: SubmitOptions,
    /** Many calls were waiting at its key when it was made. */
    readonly isAtBusyKey: boolean,
    readonly resolve: (value: never) => void,
    readonly reject: (error: Error) => void,
  ) {
    super(began, timeoutMs);
    this.level = operation.level;
  }

  get signal(): AbortSignal | undefined {
    return this.options.signal;
  }
}

/** One call, or consecutive writes of one key. They share a frame, and are retried when all are answered. */
export class Run {
  unanswered = 0;
  /** The node that has failed its last attempt. 0: none. */
  failedNode = 0;
  /** Of its shard, when it was routed. 0: not known. */
  group = 0;
  /** Its attempt goes to a node that the map names, which does not forward it. */
  isDirect = false;
  /** The successes of its writes that were in doubt. */
  private successes: { sequence: number; revision: bigint }[] | undefined = undefined;

  constructor(public calls: Call[]) {
    for (const call of calls) call.run = this;
  }

  /**
   * Whether the revision of a write agrees with its place in the run. It does not if the write has failed alone, as in
   * a full namespace, and that answer was lost: the retry has then applied it behind later ones. If it agrees, it is
   * recorded.
   */
  acceptSuccess({ sequence }: Call, revision: bigint): boolean {
    this.successes ??= [];
    for (const other of this.successes) {
      const wasMadeEarlier = other.sequence < sequence;
      const wasAppliedEarlier = other.revision < revision;
      if (wasMadeEarlier !== wasAppliedEarlier) return false;
    }
    this.successes.push({ sequence, revision });
    return true;
  }

  /** Forgets the calls that have ended. Returns whether any are left. */
  prune(): boolean {
    if (this.calls.some((call) => call.isDone)) this.calls = this.calls.filter((call) => !call.isDone);
    return this.calls.length > 0;
  }

  get sizeBytes(): number {
    let sum = 0;
    for (const { operation } of this.calls) sum += operation.sizeBytes;
    return sum;
  }
}

export const FRAME_OPERATIONS_MAX = 512;
export const FRAME_BYTES_MAX = 2 ** 20;

/** The calls of one key, which key-order.ts lets run in turn. */
export class KeyQueue {
  readonly waiting = new Fifo<Call>();
  running = 0;
  isReading = false;
  isDue = false;

  constructor(readonly key: Binary) {}
}
