// Repeats calls and resumes watches. All attempts of a write have one request id, so it takes effect at most once.
import { randomBytes } from "node:crypto";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { type ServiceError, status } from "@grpc/grpc-js";
import type { Header__Output } from "./generated/holdfast/v1/Header";
import type { Key } from "./generated/holdfast/v1/Key";
import type { WatchPrefixRequest } from "./generated/holdfast/v1/WatchPrefixRequest";
import type { WatchPrefixResponse__Output } from "./generated/holdfast/v1/WatchPrefixResponse";
import type { Method, Node, Nodes } from "./nodes";
import { Token } from "./token";
import type { CallOptions } from "./types";
import { Cache, fromStatus, HoldfastError, WatchPrefix } from "./wire";

const FIRST_ATTEMPT_MS = 1000;
const LAST_ATTEMPT_MS = 50; // a shorter one would only turn a refusal into an unknown outcome
const ATTEMPTS_IN_A_TURN = 32;
const CLOCK_MARGIN_MS = 1000;
const WATCH_SILENCE_MS = 7000; // a node responds every 5 s
const STALLED = "the watch has not caught up within the timeout: see whether each shard has a majority";
const MAY_PASS = /^(NOT_LEADER|WRONG_SHARD|BUSY|LAGGING|NO_QUORUM|DISK_FULL|DEADLINE|STOPPED|LEADERSHIP_LOST)$/;

export type Answer = { header: Header__Output | null };
type Read = CallOptions & { level?: string };
type RequestId = { session: Buffer; sequence: number; notAfterMs: number; answeredBelow: number };
/** `doubts` counts the attempts that may have had an effect. */
export type Write = { id: RequestId; doubts: number };
const pauseMs = (failures: number, error?: HoldfastError) =>
  Math.max(error?.retryAfterMs ?? 0, Math.min(100, 2 ** failures)) * (1 + Math.random() / 2);

export class Session {
  readonly token = new Token();
  private readonly id = randomBytes(16);
  private readonly unanswered = new Set<number>();
  private readonly watches = new Set<() => void>();
  private sequence = 1;
  private attempts = 0;
  private turn = Promise.resolve();
  /** The cluster's time minus performance.now(). */
  private clock?: number;

  constructor(
    readonly nodes: Nodes,
    private readonly timeoutMs: number,
  ) {}

  learn<Out extends Answer>(answer: Out): Out {
    const { stampMs = "0", token } = answer.header ?? {};
    if (stampMs !== "0") this.clock = Number(stampMs) - performance.now();
    if (token) this.token.learn(token);
    return answer;
  }

  isOver({ signal }: CallOptions) {
    return this.nodes.isClosed || signal?.aborted;
  }

  async retry<Out>(attempt: (node: Node, ms: number) => Promise<Out>, call: CallOptions, write?: Write) {
    const { timeoutMs: ms = this.timeoutMs, signal } = call;
    const deadline = performance.now() + ms;
    let attemptMs = FIRST_ATTEMPT_MS;
    let cause: HoldfastError | undefined;
    for (let failures = 1; ; failures++) {
      // Thousands of attempts in one turn of the event loop would all reach their deadlines before one is sent.
      if (++this.attempts % ATTEMPTS_IN_A_TURN === 0) this.turn = this.turn.then(() => nextTurn());
      await this.turn;
      const [node, left] = [this.nodes.pick(), deadline - performance.now()];
      try {
        if (signal?.aborted) throw new HoldfastError("STOPPED", "the signal has cancelled the call");
        if (!node) throw this.nodes.unreachable();
        if (left <= 0) throw new HoldfastError("DEADLINE", "this process is too busy: make fewer calls at once");
        return await attempt(node, Math.min(attemptMs, left));
      } catch (error) {
        if (!(error instanceof HoldfastError)) throw error;
        if (write && error.outcome === "UNKNOWN") write.doubts++;
        if (error.reason !== "DEADLINE" || !cause || cause.reason === "DEADLINE") cause = error;
        const mayPass = MAY_PASS.test(error.reason) && left > 0 && !this.isOver(call);
        if (node && mayPass) this.nodes.failed(node, error);
        if (node && error.reason === "DEADLINE") attemptMs *= 1.5;
        const pause = pauseMs(failures, error);
        if (!mayPass || performance.now() + pause + Math.min(LAST_ATTEMPT_MS, ms / 10) > deadline) {
          cause.outcome = write?.doubts ? "UNKNOWN" : "REFUSED";
          throw signal?.aborted ? Object.assign(cause, { cause: signal.reason }) : cause;
        }
        await sleep(pause, undefined, { signal }).catch(() => {});
      }
    }
  }

  async read<In, Out extends Answer>(method: Method<In, Out>, request: NoInfer<In>, call: Read) {
    const token = call.level === "LEVEL_SESSION" ? this.token.forRead() : undefined;
    try {
      return this.learn(await this.retry((node, ms) => node.call(method, { ...request, token }, ms, call), call));
    } catch (error) {
      if ((error as HoldfastError).reason === "BAD_TOKEN") this.token.forget(token);
      throw error;
    }
  }

  async write<Out extends Answer>(
    key: Key,
    rows: number,
    attempt: (node: Node, ms: number, write: Write) => Promise<Out>,
    { timeoutMs = this.timeoutMs, signal }: CallOptions,
  ) {
    const deadline = performance.now() + timeoutMs;
    const rest = () => ({ timeoutMs: deadline - performance.now(), signal });
    let clock = this.clock ?? (await this.askTime(key, rest()));
    for (let isFirst = true; ; isFirst = false) {
      const [sequence, began] = [this.sequence, performance.now()];
      this.sequence += rows;
      const [answeredBelow] = this.unanswered.add(sequence);
      const notAfterMs = Math.ceil(clock + deadline + CLOCK_MARGIN_MS);
      const write = { id: { session: this.id, sequence, notAfterMs, answeredBelow }, doubts: 0 };
      try {
        return this.learn(await this.retry((node, ms) => attempt(node, ms, write), rest(), write));
      } catch (error) {
        // The monotonic clock stands still while a machine sleeps. A new id is safe if the old one was never valid.
        const { reason, field } = error as HoldfastError;
        const isLate = reason === "TOO_LATE" && write.doubts <= 1; // this answer itself counts as one
        const isEarly = reason === "INVALID" && field.endsWith("not_after_ms") && !write.doubts;
        if (!isFirst || !(isLate || isEarly)) throw error;
        clock = await this.askTime(key, rest()).catch(() => Promise.reject(error));
        if (isLate && clock + began <= notAfterMs) throw error;
      } finally {
        this.unanswered.delete(sequence);
      }
    }
  }

  async *watch(request: WatchPrefixRequest, options: CallOptions): AsyncGenerator<WatchPrefixResponse__Output> {
    const { path, requestSerialize, responseDeserialize } = WatchPrefix;
    const { timeoutMs = this.timeoutMs, signal } = options;
    if (this.nodes.isClosed) throw this.nodes.unreachable();
    let deadline = performance.now() + timeoutMs; // of the start: a later outage is waited out
    let error: HoldfastError | undefined;
    const pause = (ms: number) => sleep(Math.max(0, Math.min(ms, deadline - performance.now())), undefined, { signal });
    for (let failures = 1, calls = 1; !this.isOver(options); await pause(pauseMs(failures++, error)).catch(() => {})) {
      const node = this.nodes.pick();
      let left = deadline - performance.now();
      if (left <= 0) throw error ?? this.nodes.unreachable();
      if (!node) continue;
      const call = node.stub.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request);
      const cancel = () => call.on("error", () => {}).cancel();
      let silence = setTimeout(cancel, Math.min(FIRST_ATTEMPT_MS * 2 ** calls++, WATCH_SILENCE_MS, left));
      this.watches.add(cancel);
      signal?.addEventListener("abort", cancel);
      try {
        for await (const response of call as AsyncIterable<WatchPrefixResponse__Output>) {
          clearTimeout(silence);
          // A node without a majority responds too, so only keys of the snapshot count as progress.
          if (response.caughtUp) left = Infinity;
          else if (!response.events.some(({ kind }) => kind === "KIND_SNAPSHOT")) left = deadline - performance.now();
          yield response;
          [request.point, failures, deadline] = [response.point, 1, performance.now() + left];
          silence = setTimeout(cancel, Math.max(0, Math.min(WATCH_SILENCE_MS, left)));
        }
      } catch (failure) {
        if (this.isOver(options)) return;
        error = Object.assign(fromStatus(failure as ServiceError), { outcome: "REFUSED" });
        if (!MAY_PASS.test(error.reason)) throw error;
        this.nodes.failed(node, error);
        if ((failure as ServiceError).code === status.CANCELLED) error = new HoldfastError("DEADLINE", STALLED);
      } finally {
        clearTimeout(silence);
        this.watches.delete(cancel);
        signal?.removeEventListener("abort", cancel);
        cancel();
      }
    }
  }

  close() {
    this.nodes.close();
    for (const cancel of this.watches) cancel();
  }

  private async askTime(key: Key, call: CallOptions) {
    const answer = await this.retry((node, ms) => node.call(Cache.GetTime, { key }, ms, call), call);
    this.clock = Number(answer.stampMs) - performance.now();
    return this.clock;
  }
}
