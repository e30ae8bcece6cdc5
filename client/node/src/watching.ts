// Follows a server stream through outages: when its call ends or its node is given up, another node resumes it.
import { performance } from "node:perf_hooks";
import type { Core } from "./core";
import { CLOSED, type Failure, refusal, toError } from "./errors";
import type { Exchange } from "./network/exchange";
import type { Link } from "./network/link";
import { backoffMs, mayPass } from "./pipeline/attempts";
import type { SubmitOptions } from "./pipeline/call";
import { clearTimeout, setImmediate, setTimeout } from "./timers";

const FIRST_RESPONSE_MS = 2000;
const FIRST_RESPONSE_MS_MAX = 64_000;
const STALLED = refusal(
  "DEADLINE",
  "the watch has not caught up within the timeout: see whether each shard has a majority",
);
const ENDED = refusal("STOPPED", "the node has ended the watch");

/** What differs between the kinds of watch. */
export interface Subject<Response> {
  readonly path: string;
  /** How long a call may be silent after its first response. */
  readonly silenceMs: number;
  /** It resumes after the last response that was decoded. */
  request(): Buffer;
  decode(message: Buffer): Response;
  /** From "started" on, any outage is waited out. Before that, time without "progress" counts against the timeout. */
  standing(response: Response): "started" | "progress" | "waiting";
}

/** A generator queues `return` and `throw` behind a pending `next`. Here they first abort a signal, to end that wait. */
export function interruptible<Event>(
  start: (leaving: AbortSignal) => AsyncGenerator<Event, void>,
): AsyncGenerator<Event, void> {
  const leaving = new AbortController();
  const events = start(leaving.signal);
  for (const method of ["return", "throw"] as const) {
    const end = events[method].bind(events);
    events[method] = (argument: unknown) => {
      leaving.abort();
      return end(argument as never);
    };
  }
  return events;
}

export class Watch<Response> {
  private exchange: Exchange | undefined;
  private wake = () => {};
  private readonly began = performance.now();
  private deadline: number;
  private failures = 0;
  /** Calls in a row that were given up for their silence. */
  private stalls = 0;

  constructor(
    private readonly cluster: Core,
    private readonly subject: Subject<Response>,
    private readonly options: SubmitOptions,
    private readonly leaving?: AbortSignal,
  ) {
    this.deadline = this.began + (options.timeoutMs ?? cluster.settings.timeoutMs);
  }

  get isOver(): boolean {
    return this.cluster.isClosed || Boolean(this.options.signal?.aborted || this.leaving?.aborted);
  }

  /** Ends without an error when the client is closed or the signal aborts. */
  async *responses(): AsyncGenerator<Response, void> {
    const { cluster, options } = this;
    if (cluster.isClosed) throw toError(CLOSED);
    const stop = () => {
      this.exchange?.cancel();
      this.wake();
      release(); // even if the caller never asks for another event
    };
    const release = cluster.hold(stop, options.isBackground);
    this.leaving?.addEventListener("abort", stop);
    options.signal?.addEventListener("abort", stop);
    try {
      yield* this.follow();
    } finally {
      options.signal?.removeEventListener("abort", stop);
      stop();
    }
  }

  private async *follow(): AsyncGenerator<Response, void> {
    const { nodes } = this.cluster;
    let failure: Failure | undefined;
    let lastHeardAt = this.began;
    while (!this.isOver) {
      const now = performance.now();
      const rejection = nodes.rejectionSince(lastHeardAt);
      if (rejection) throw toError(rejection, "REFUSED");
      if (now >= this.deadline) throw toError(failure ?? nodes.unreachable(), "REFUSED");
      const link = nodes.pick(now);
      if (link) {
        failure = yield* this.call(link);
        lastHeardAt = performance.now();
        if (this.isOver) return;
        // The next attempt may have a newer API token or certificate.
        const isFirstRejection = failure.reason === "UNAUTHENTICATED" && this.failures === 0;
        if (isFirstRejection) link.retire();
        else if (!mayPass(failure.reason)) throw toError(failure, "REFUSED");
        if (failure.reason !== "BUSY") nodes.blame(link, failure.reason, lastHeardAt);
      }
      await this.sleep(backoffMs(++this.failures, failure));
    }
  }

  /** The responses of one call. Returns why it has ended. */
  private async *call(link: Link): AsyncGenerator<Response, Failure> {
    const { subject } = this;
    const messages: Buffer[] = [];
    let ending: Failure | undefined;
    const exchange = link.call(subject.path, subject.request(), {
      onMessage: (message) => {
        messages.push(message);
        exchange.pause(); // until the caller has taken it
        this.wake();
      },
      onEnd: (failure) => {
        ending = failure ?? ENDED;
        this.wake();
      },
    });
    this.exchange = exchange;
    let patienceMs = Math.min(FIRST_RESPONSE_MS * 2 ** this.stalls, FIRST_RESPONSE_MS_MAX);
    while (!this.isOver) {
      const leftMs = this.deadline - performance.now();
      if (!messages.length && !ending) {
        exchange.resume();
        await this.sleep(patienceMs);
      }
      const message = messages.shift();
      if (!message) break;
      const response = subject.decode(message);
      const standing = subject.standing(response);
      const budgetMs = { started: Infinity, progress: leftMs, waiting: this.deadline - performance.now() }[standing];
      this.stalls = 0;
      this.failures = 0;
      patienceMs = subject.silenceMs;
      yield response;
      this.deadline = performance.now() + budgetMs; // the caller's time does not count
    }
    if (!ending) this.stalls++;
    const failure = ending ?? STALLED;
    exchange.cancel();
    return failure;
  }

  /** Until `wake` or the deadline at the latest. */
  private sleep(ms: number): Promise<void> {
    const limitMs = Math.min(ms, this.deadline - performance.now());
    return new Promise((resolve) => {
      // Sockets are read between timers and immediates, so a response counts even if the event loop was blocked.
      const timer = limitMs === Infinity ? undefined : setTimeout(() => setImmediate(resolve), Math.max(0, limitMs));
      if (this.options.isBackground) timer?.unref();
      this.wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}
