// Takes each call from its start to its result. See docs/internals/clients.md.
//
//   order of its key -> route -> a node's outbox, or the queue of unary calls -> result, or the next attempt
//
// Invariants:
// - Every call ends once: by its result, its deadline, its signal or `close`. Queues drop ended calls when they meet them.
// - A run is in one place at a time, and is routed again only when all its attempts have ended.
import { performance } from "node:perf_hooks";
import { CLOSED, type Failure, type HoldfastError, isOfRateLimit, noAnswer, refusal, toError } from "../errors";
import type { Link } from "../network/link";
import type { Nodes } from "../network/nodes";
import { decodeTime, timeRequest } from "../operations/keys";
import type { Session } from "../session/session";
import { setImmediate, setTimeout } from "../timers";
import { type Answers, LEVEL_NUMBERS, type Result } from "../wire/frames";
import { mayPass } from "./attempts";
import { Backpressure, overloadError, QUEUE_FULL, WAITING_BYTES_MAX } from "./backpressure";
import { Call, type Operation, type Reply, type Run, type SubmitOptions, type UnaryOperation } from "./call";
import { Fifo } from "./fifo";
import { KeyOrder } from "./key-order";
import { OpenCalls } from "./open-calls";
import { Outbox } from "./outbox";
import { attemptMs, beginAttempt, chooseLevel, frameOf, unaryAttemptOf } from "./requests";
import type { Router } from "./router";

const UNARY_CALLS_MAX = 256;
/** Busy keys leave some memory to the others. */
const BUSY_KEY_BYTES_MAX = 0.9 * WAITING_BYTES_MAX;
const REROUTE_EVERY_MS = 50;
const CLOCK_CORRECTIONS_MAX = 2;

const CANCELLED = refusal("STOPPED", "the signal has cancelled the call");
const OVERLOADED = refusal(
  "BUSY",
  "more calls wait than the cluster can serve in time: make fewer, or raise timeoutMs",
);
const WAITED_TOO_LONG = refusal(
  "DEADLINE",
  "the call was not sent in time: it has waited for earlier calls, or the event loop was blocked",
);
const REFUTED = refusal("BAD_TOKEN", "importToken got a token of another cluster, which is now dropped");
const OUT_OF_ORDER = noAnswer(
  "BUSY",
  "after a lost answer, the writes of this key have taken effect in another order: read the key",
);
const CREATED_AGAIN = noAnswer("STOPPED", "the cluster was created again, and does not know this write");
const REPLACED = refusal("STOPPED", "the cluster was replaced between two pages: start again");

export class Pipeline {
  private readonly open = new OpenCalls((call) => this.abandon(call, CANCELLED));
  private readonly order = new KeyOrder();
  /** The queue of a busy key holds up no other key, so it counts only against calls at busy keys. */
  private readonly backpressure = { busyKeys: new Backpressure(), otherKeys: new Backpressure() };
  private readonly outboxes = new Map<Link, Outbox>();
  /** Runs that are to be routed, which they can be while there is a link. */
  private unrouted: Run[] = [];
  private readonly unaryRuns = new Fifo<Run>();
  private unaryCalls = 0;
  private reroutedAt = 0;
  private isFlushDue = false;
  private isClosed = false;

  constructor(
    private readonly session: Session,
    private readonly nodes: Nodes,
    private readonly router: Router,
    private readonly defaultTimeoutMs: number,
    private readonly onRateLimit: (pauseMs: number) => void,
  ) {}

  get openCalls(): number {
    return this.open.size;
  }

  get awaitedCalls(): number {
    return this.open.size - this.open.inBackground;
  }

  // ---- calls in ----

  /** Refuses by throwing. A caller that awaited a rejection would hold its bytes until the end of a loop of calls. */
  submit<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value> {
    const { timeoutMs = this.defaultTimeoutMs, signal } = options;
    const now = performance.now();
    if (signal?.aborted) throw withCause(toError(CANCELLED), signal);
    if (this.isClosed) throw toError(CLOSED);
    const isAtBusyKey = this.order.isBusy(operation.orderedKeys);
    const isAdmitted = isAtBusyKey
      ? this.backpressure.busyKeys.admits(this.open.size, timeoutMs, now)
      : this.backpressure.otherKeys.admits(this.open.size - this.open.atBusyKeys, timeoutMs, now);
    if (!isAdmitted && !operation.isUrgent) throw overloadError(OVERLOADED);
    const bytesMax = isAtBusyKey ? BUSY_KEY_BYTES_MAX : WAITING_BYTES_MAX;
    if (this.open.sizeBytes + operation.sizeBytes > bytesMax) throw overloadError(QUEUE_FULL);
    return new Promise((resolve, reject) => {
      const call = new Call(operation, now, timeoutMs, options, isAtBusyKey, resolve, reject);
      this.open.add(call);
      this.order.add(call);
      this.flushSoon();
    });
  }

  /** Does what depends on time. */
  tick(now: number): void {
    for (const call of this.open.expired(now)) this.expire(call);
    this.backpressure.busyKeys.measure(this.open.size, now);
    this.backpressure.otherKeys.measure(this.open.size - this.open.atBusyKeys, now);
    if (this.router.hasNews && now - this.reroutedAt >= REROUTE_EVERY_MS) {
      this.router.hasNews = false;
      this.reroutedAt = now;
      for (const outbox of this.outboxes.values()) this.reroute(outbox);
    }
    this.flush();
  }

  /** Ends the calls that wait. Those that were sent still get their answers, but no retry. */
  close(): void {
    this.isClosed = true;
    for (const call of this.open.all()) if (!call.isSent && !call.isDone) this.abandon(call, CLOSED);
  }

  // ---- links ----

  addLink(link: Link): void {
    const outbox = new Outbox(link.framesMax, {
      prepare: (run, now) => this.beginAttempts(run, now),
      send: (calls, isDirect, now) => link.sendFrame(frameOf(calls, isDirect, link, this.session, now)),
    });
    this.outboxes.set(link, outbox);
    this.flushSoon();
  }

  onRetired(link: Link): void {
    const outbox = this.outboxes.get(link);
    if (outbox) this.reroute(outbox);
  }

  onEnded(link: Link): void {
    const outbox = this.outboxes.get(link);
    if (!outbox) {
      this.failRejectedCalls();
      return;
    }
    this.outboxes.delete(link);
    this.reroute(outbox);
    for (const call of outbox.takeUnanswered()) this.onFailure(call, link, link.loss);
  }

  /** The sessions of the old cluster are gone, so a retry could take effect a second time. */
  onNewCluster(): void {
    for (const call of this.open.all()) if (call.isInDoubt && !call.isDone) this.abandon(call, CREATED_AGAIN);
  }

  private reroute(outbox: Outbox): void {
    this.unrouted = this.unrouted.concat(outbox.takeWaiting());
    this.flushSoon();
  }

  private failRejectedCalls(): void {
    if (!this.nodes.rejectionSince(-Infinity)) return;
    for (const call of this.open.all()) {
      const rejection = call.isSent || call.isDone ? undefined : this.nodes.rejectionSince(call.began);
      if (rejection) this.abandon(call, { ...rejection, outcome: "REFUSED" });
    }
  }

  // ---- attempts out ----

  /** After the present turn of the event loop, so that its calls share frames. */
  private flushSoon(): void {
    if (this.isFlushDue) return;
    this.isFlushDue = true;
    setImmediate(() => this.flush());
  }

  private flush(): void {
    this.isFlushDue = false;
    const now = performance.now();
    for (const run of this.order.takeRuns()) this.unrouted.push(run);
    if (this.nodes.usable.length) {
      const runs = this.unrouted;
      this.unrouted = [];
      for (const run of runs) this.route(run, now);
    } else if (this.unrouted.length > 2 * this.open.size) {
      this.unrouted = this.unrouted.filter((run) => run.prune());
    }
    this.sendUnaryCalls(now);
    for (const [link, outbox] of this.outboxes) if (link.isUsable) outbox.flush(now);
    this.router.fetchMapIfWanted(now);
  }

  private route(run: Run, now: number): void {
    if (!run.prune()) return;
    const [first] = run.calls;
    if (first.level === "SESSION" && this.session.tokens.takeRefutation()) {
      this.abandon(first, REFUTED);
      return;
    }
    chooseLevel(first, this.session);
    const link = this.router.route(run, now);
    if (!link) this.unrouted.push(run);
    else if (first.operation.framed) this.outboxes.get(link)?.add(run);
    else if (first.operation.isUrgent) this.sendUnary(run, link, now);
    else this.unaryRuns.push(run);
  }

  /** Begins the attempts of the run's calls, after removing the calls that have ended or have no time left. */
  private beginAttempts(run: Run, now: number): void {
    for (const call of run.calls) if (!call.isDone && now > call.sendBy) this.expire(call);
    run.prune();
    for (const call of run.calls) {
      run.unanswered++;
      call.isSent = true;
      beginAttempt(call, this.session, run.group, now);
    }
  }

  private sendUnaryCalls(now: number): void {
    while (this.unaryCalls < UNARY_CALLS_MAX) {
      const run = this.unaryRuns.shift();
      if (!run) return;
      if (!run.prune()) continue;
      const link = this.router.route(run, now);
      if (link) this.sendUnary(run, link, now);
      else this.unrouted.push(run);
    }
  }

  /** The run has one call, because only writes in frames share runs. */
  private sendUnary(run: Run, link: Link, now: number): void {
    const [call] = run.calls;
    const operation = call.operation as UnaryOperation;
    this.keepInCluster(call, operation);
    this.beginAttempts(run, now);
    if (call.isDone) return;
    const attempt = unaryAttemptOf(call, this.session);
    const timeoutMs = attemptMs(call.answerBy - now, false);
    this.unaryCalls++;
    const onEnd = (answer: Buffer | Failure) => {
      this.unaryCalls--;
      call.exchange = undefined;
      this.flushSoon();
      if (Buffer.isBuffer(answer)) this.onResponse(call, link, answer);
      else this.onUnaryFailure(call, link, answer);
    };
    call.exchange = link.callUnary(operation.path, operation.request(attempt), timeoutMs, onEnd, call.options.trace);
  }

  /** Ends a page whose earlier pages are of another cluster. */
  private keepInCluster(call: Call, { pages }: UnaryOperation): void {
    if (!pages) return;
    if (pages.hasBegun && pages.generation !== this.session.generation) this.abandon(call, REPLACED);
    else pages.generation = this.session.generation;
  }

  // ---- answers in ----

  onAnswers(link: Link, allAnswers: Answers[]): void {
    const outbox = this.outboxes.get(link);
    if (!outbox) return;
    const now = performance.now();
    const framesBefore = outbox.openFrames;
    for (const answers of allAnswers) {
      const { token } = answers;
      if (token) {
        this.session.tokens.see(token);
        this.router.noteGroup(token.group, answers.leader);
      }
      this.session.setClock(token?.group ?? 0, answers.stampMs, now);
      for (const result of answers.results) {
        // Without a sequence it is about a whole frame, such as a ping at a node that is stopping.
        if (!result.sequence) link.retire();
        const call = outbox.answered(result.sequence, now);
        if (!call || call.isDone) continue;
        if (result.failure) {
          if (!token) this.noteUntokenedFailure(call, result.failure);
          this.onFailure(call, link, result.failure, answers.stampMs);
          continue;
        }
        if (token && answers.level === LEVEL_NUMBERS.LINEARIZABLE && call.operation.isRead) {
          this.session.tokens.dropClaims(token, call.claimCountAtSend);
        }
        if (!token && result.device) this.session.see(call.operation.key, undefined);
        this.onResult(call, link, result);
      }
    }
    // Last, because a draining link ends with its last frame.
    link.noteAnswered(framesBefore - outbox.openFrames);
    this.flushSoon();
  }

  private onResult(call: Call, link: Link, result: Result): void {
    const { framed } = call.operation;
    let value: unknown;
    try {
      value = framed?.valueFrom ? framed.valueFrom(result) : result;
    } catch (error) {
      this.onFailure(call, link, unreadable(error));
      return;
    }
    if (value === undefined) this.endAttempt(call);
    else this.succeed(call, value);
  }

  private onResponse(call: Call, link: Link, response: Buffer): void {
    let reply: Reply<unknown>;
    try {
      reply = (call.operation as UnaryOperation).reply(response);
    } catch (error) {
      this.onFailure(call, link, unreadable(error));
      return;
    }
    this.session.see(call.operation.key, reply.token);
    this.session.setClock(call.run?.group ?? 0, reply.stampMs ?? 0, performance.now());
    for (const entry of reply.token?.entries ?? []) {
      this.router.noteGroup(entry.group, 0);
      if (reply.isLinearizable) this.session.tokens.dropClaims(entry, call.claimCountAtSend);
    }
    this.succeed(call, reply.value);
  }

  private onUnaryFailure(call: Call, link: Link, failure: Failure): void {
    if (!call.isDone) this.noteUntokenedFailure(call, failure);
    this.onFailure(call, link, failure);
  }

  /** Some failures tell the caller something about the key. */
  private noteUntokenedFailure(call: Call, { reason }: Failure): void {
    if (reason === "CONDITION_FAILED" || reason === "WRONG_TYPE" || reason === "PREVIOUS_NOT_KEPT") {
      this.session.see(call.operation.key, undefined);
    }
  }

  private onFailure(call: Call, link: Link, failure: Failure, stampMs = 0): void {
    if (call.isDone) return;
    const run = call.run as Run;
    const { reason } = failure;
    const isLinearizableNext = call.level === "SESSION" && this.blamesToken(call, failure);
    if (isLinearizableNext) call.level = "LINEARIZABLE";

    if (mayPass(reason) && !call.options.isFinal?.(failure)) {
      this.router.noteFailure(run, link, failure, performance.now());
      this.retry(call, failure);
    } else if (run.isDirect && (reason === "UNKNOWN_NAMESPACE" || reason === "CROSS_SHARD")) {
      run.failedNode = link.node; // its map may be behind, so a forwarded attempt decides
      this.retry(call, failure);
    } else if (isLinearizableNext || (this.hasOldCredentials(link, failure) && call.failures < 2)) {
      this.retry(call, failure);
    } else if (hasWrongTime(failure) && call.notAfterMs && !call.isInDoubt) {
      this.correctClock(call, link, failure, stampMs);
    } else {
      this.fail(call, failure);
    }
  }

  /** Whether an imported token may be why a SESSION read has failed. */
  private blamesToken(call: Call, { reason }: Failure): boolean {
    if (reason !== "LAGGING" && reason !== "BAD_TOKEN") return false;
    return this.session.tokens.hasClaims(this.session.rangeOf(call.operation.key));
  }

  private hasOldCredentials(link: Link, { reason }: Failure): boolean {
    const isRejected = reason === "UNAUTHENTICATED";
    const isOld = isRejected || (reason === "PERMISSION_DENIED" && this.nodes.hasNewerToken(link));
    if (isOld) link.retire(); // the next link has the token and the certificate as they are now
    return isOld;
  }

  /** The monotonic clock stands still while a machine sleeps, and the first guess is the wall clock. */
  private correctClock(call: Call, link: Link, failure: Failure, stampMs: number): void {
    const { group } = call.run as Run;
    const proceed = (stamp: number) => {
      if (call.isDone) return;
      this.session.setClock(group, stamp, performance.now());
      // A unary TOO_LATE is always unknown, because of earlier calls. The node names the field if this one had no effect.
      const wasOnlyLate = !call.operation.framed && failure.reason === "TOO_LATE" && Boolean(failure.field);
      const hadNoEffect = failure.outcome === "REFUSED" || wasOnlyLate;
      if (!stamp || !hadNoEffect || call.clockCorrections++ >= CLOCK_CORRECTIONS_MAX) {
        this.fail(call, failure);
        return;
      }
      this.session.endWrite(call.sequence);
      call.notAfterMs = 0;
      this.retry(call, { ...failure, outcome: "REFUSED" });
    };
    if (stampMs || !link.isUsable) {
      proceed(stampMs);
      return;
    }
    const request = timeRequest(this.session.namespace, call.operation.key);
    link.callUnary("/holdfast.v1.Cache/GetTime", request, call.answerBy - performance.now(), (answer) =>
      proceed(Buffer.isBuffer(answer) ? decodeTime(answer) : 0),
    );
  }

  // ---- the end of an attempt ----

  private retry(call: Call, failure: Failure): void {
    call.record(failure, call.operation.isWrite);
    call.failure = failure;
    this.endAttempt(call);
  }

  private endAttempt(call: Call): void {
    const run = call.run as Run;
    call.isSent = false;
    if (--run.unanswered === 0 && !(call.isDone && run.calls.length === 1)) this.continueRun(run);
  }

  /** All attempts of the run have ended. Retries the calls that may be, in their order. */
  private continueRun(run: Run): void {
    const now = performance.now();
    let pauseMs = 0;
    let hasFailure = false;
    let isLaterDecided = false;
    let isLaterInDoubt = false;
    for (const call of run.calls.toReversed()) {
      isLaterDecided ||= call.isDecided;
      const { failure } = call;
      call.failure = undefined;
      if (call.isDone) continue;
      // A retry would apply it after a later write: certainly, or if that one's lost attempt has taken effect.
      const isOvertaken = isLaterDecided || (isLaterInDoubt && !call.isInDoubt);
      const ownPauseMs = failure ? call.pauseMs(failure) : 0;
      if (failure && isOfRateLimit(failure)) this.onRateLimit(Math.min(ownPauseMs, call.deadline - now));
      if (failure && (isOvertaken || this.isClosed || now + ownPauseMs > call.answerBy)) {
        this.reject(call);
      } else if (this.isClosed) {
        this.abandon(call, CLOSED);
      } else {
        isLaterInDoubt ||= call.isInDoubt;
        hasFailure ||= failure !== undefined;
        pauseMs = Math.max(pauseMs, ownPauseMs);
      }
    }
    if (!hasFailure) run.failedNode = 0;
    if (!run.prune()) return;
    if (pauseMs) setTimeout(() => this.resume(run), pauseMs).unref();
    else this.resume(run);
  }

  private resume(run: Run): void {
    this.unrouted.push(run);
    this.flushSoon();
  }

  // ---- the end of a call ----

  private succeed(call: Call, value: unknown): void {
    call.isDecided = true;
    this.noteAnswer();
    const mayBeOutOfOrder = call.isInDoubt && call.operation.framed?.runKind;
    if (mayBeOutOfOrder && !call.run?.acceptSuccess(call, (value as Result).revision)) {
      this.abandon(call, OUT_OF_ORDER);
      return;
    }
    call.resolve(value as never);
    this.finish(call);
  }

  /** By a node's final answer. */
  private fail(call: Call, failure: Failure): void {
    call.isDecided = failure.reason === "CONDITION_FAILED" || failure.reason === "PREVIOUS_NOT_KEPT";
    this.noteAnswer();
    call.recordFinal(failure, call.operation.isWrite);
    this.reject(call);
  }

  private noteAnswer(): void {
    this.backpressure.busyKeys.noteAnswer();
    this.backpressure.otherKeys.noteAnswer();
  }

  private expire(call: Call): void {
    if (call.isDone) return;
    let failure = this.nodes.usable.length ? WAITED_TOO_LONG : this.nodes.unreachable();
    if (call.isSent) failure = noAnswer("DEADLINE", `no answer within ${call.timeoutMs} ms`);
    // After an attempt, only the lack of any node tells more than that attempt.
    if (failure !== WAITED_TOO_LONG || !call.failures) call.record(failure, call.operation.isWrite);
    this.reject(call);
  }

  /** Ends a call without waiting for the answer to its attempt, if it has one. */
  private abandon(call: Call, failure: Failure): void {
    call.recordFinal(call.isSent ? { ...failure, outcome: "UNKNOWN" } : failure, call.operation.isWrite);
    this.reject(call);
  }

  private reject(call: Call): void {
    call.reject(withCause(call.error(), call.signal));
    this.finish(call);
  }

  private finish(call: Call): void {
    call.isDone = true;
    this.open.delete(call);
    this.order.release(call);
    if (call.notAfterMs) this.session.endWrite(call.sequence);
    call.exchange?.cancel();
    if (call.isSent) this.endAttempt(call);
    this.flushSoon();
  }
}

function unreadable(error: unknown): Failure {
  return noAnswer("INTERNAL", `the response cannot be read: ${(error as Error).message}`);
}

function hasWrongTime({ reason, field }: Failure): boolean {
  return reason === "TOO_LATE" || (reason === "INVALID" && Boolean(field?.endsWith("not_after_ms")));
}

function withCause(error: HoldfastError, signal: AbortSignal | undefined): HoldfastError {
  if (signal?.aborted) error.cause = signal.reason;
  return error;
}
