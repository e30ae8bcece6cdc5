// Repeats calls and resumes watches. All attempts of a write have one request id, so it takes effect at most once.
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { ServiceError } from "@grpc/grpc-js";
import type { Header__Output } from "./generated/holdfast/v1/Header";
import type { Key } from "./generated/holdfast/v1/Key";
import type { WatchPrefixRequest } from "./generated/holdfast/v1/WatchPrefixRequest";
import type { WatchPrefixResponse__Output } from "./generated/holdfast/v1/WatchPrefixResponse";
import type { Method, Node, Nodes } from "./nodes";
import { Token } from "./token";
import { Cache, fromStatus, HoldfastError, WatchPrefix } from "./wire";

const FIRST_ATTEMPT_MS = 1000;
const LAST_ATTEMPT_MS = 50; // a shorter one would only turn a refusal into an unknown outcome
const CLOCK_MARGIN_MS = 1000;
const WATCH_SILENCE_MS = 7000; // a node responds every 5 s
const MAY_PASS = /^(NOT_LEADER|WRONG_SHARD|BUSY|LAGGING|NO_QUORUM|DISK_FULL|DEADLINE|STOPPED|LEADERSHIP_LOST)$/;

export type Answer = { header: Header__Output | null };
type Read = { level?: string; timeoutMs?: number };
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

  async retry<Out>(attempt: (node: Node, ms: number) => Promise<Out>, ms = this.timeoutMs, write?: Write) {
    const deadline = performance.now() + ms;
    let attemptMs = FIRST_ATTEMPT_MS;
    let cause: HoldfastError | undefined;
    for (let failures = 1; ; failures++) {
      const node = this.nodes.pick();
      try {
        if (!node) throw this.nodes.unreachable();
        return await attempt(node, Math.min(attemptMs, deadline - performance.now()));
      } catch (error) {
        if (!(error instanceof HoldfastError)) throw error;
        if (write && error.outcome === "UNKNOWN") write.doubts++;
        if (error.reason !== "DEADLINE" || !cause || cause.reason === "DEADLINE") cause = error;
        const mayPass = MAY_PASS.test(error.reason) && !this.nodes.isClosed;
        if (node && mayPass) this.nodes.failed(node, error);
        if (node && error.reason === "DEADLINE") attemptMs *= 1.5;
        const pause = pauseMs(failures, error);
        if (!mayPass || performance.now() + pause + Math.min(LAST_ATTEMPT_MS, ms / 10) > deadline) {
          cause.outcome = write?.doubts ? "UNKNOWN" : "REFUSED";
          throw cause;
        }
        await sleep(pause);
      }
    }
  }

  async read<In, Out extends Answer>(method: Method<In, Out>, request: NoInfer<In>, { level, timeoutMs }: Read) {
    const token = level === "LEVEL_SESSION" ? this.token.forRead() : undefined;
    try {
      return this.learn(await this.retry((node, ms) => node.call(method, { ...request, token }, ms), timeoutMs));
    } catch (error) {
      if ((error as HoldfastError).reason === "BAD_TOKEN") this.token.forget(token);
      throw error;
    }
  }

  async write<Out extends Answer>(
    key: Key,
    rows: number,
    attempt: (node: Node, ms: number, write: Write) => Promise<Out>,
    timeoutMs = this.timeoutMs,
  ) {
    const deadline = performance.now() + timeoutMs;
    let clock = this.clock ?? (await this.askTime(key, deadline));
    for (let isFirst = true; ; isFirst = false) {
      const [sequence, began] = [this.sequence, performance.now()];
      this.sequence += rows;
      const [answeredBelow] = this.unanswered.add(sequence);
      const notAfterMs = Math.ceil(clock + deadline + CLOCK_MARGIN_MS);
      const write = { id: { session: this.id, sequence, notAfterMs, answeredBelow }, doubts: 0 };
      try {
        return this.learn(await this.retry((node, ms) => attempt(node, ms, write), deadline - began, write));
      } catch (error) {
        // The monotonic clock stands still while a machine sleeps. A new id is safe if the old one was never valid.
        const { reason, field } = error as HoldfastError;
        const isLate = reason === "TOO_LATE" && write.doubts <= 1; // this answer itself counts as one
        const isEarly = reason === "INVALID" && field.endsWith("not_after_ms") && !write.doubts;
        if (!isFirst || !(isLate || isEarly)) throw error;
        clock = await this.askTime(key, deadline).catch(() => Promise.reject(error));
        if (isLate && clock + began <= notAfterMs) throw error;
      } finally {
        this.unanswered.delete(sequence);
      }
    }
  }

  async *watch(request: WatchPrefixRequest, signal?: AbortSignal): AsyncGenerator<WatchPrefixResponse__Output> {
    const { path, requestSerialize, responseDeserialize } = WatchPrefix;
    const isOver = () => this.nodes.isClosed || signal?.aborted;
    if (this.nodes.isClosed) throw this.nodes.unreachable();
    let deadline = performance.now() + this.timeoutMs; // a wrong address is an error, but a later outage is waited out
    for (let failures = 1, error: HoldfastError | undefined; !isOver(); await sleep(pauseMs(failures++, error))) {
      const node = this.nodes.pick();
      if (!node && performance.now() > deadline) throw this.nodes.unreachable();
      if (!node) continue;
      deadline = Infinity;
      const call = node.stub.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request);
      const cancel = () => call.on("error", () => {}).cancel();
      let silence = setTimeout(cancel, WATCH_SILENCE_MS);
      this.watches.add(cancel);
      signal?.addEventListener("abort", cancel);
      try {
        for await (const response of call) {
          clearTimeout(silence);
          yield response;
          [request.point, failures, silence] = [response.point, 1, setTimeout(cancel, WATCH_SILENCE_MS)];
        }
      } catch (status) {
        if (isOver()) return;
        error = Object.assign(fromStatus(status as ServiceError), { outcome: "REFUSED" });
        if (!MAY_PASS.test(error.reason) || (error.field === "limits.watches" && !request.point)) throw error;
        this.nodes.failed(node, error);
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

  private async askTime(key: Key, deadline: number) {
    const answer = await this.retry((node, ms) => node.call(Cache.GetTime, { key }, ms), deadline - performance.now());
    this.clock = Number(answer.stampMs) - performance.now();
    return this.clock;
  }
}
