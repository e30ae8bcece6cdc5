// A connection with its Cache.Stream. The stream's pings also tell the other calls on it whether the node is alive.

import { performance } from "node:perf_hooks";
import { formatAddress } from "../endpoints";
import { type Failure, noAnswer } from "../errors";
import type { StoredPrefixes__Output } from "../generated/holdfast/v1/StoredPrefixes";
import type { Welcome__Output } from "../generated/holdfast/v1/Welcome";
import type { Settings } from "../settings";
import { type Answers, decodeResponse, encodeHello, PING, type TraceHeaders } from "../wire/frames";
import { Connection, type Target } from "./connection";
import { Code, type Exchange, failureOf } from "./exchange";
import type { Liveness } from "./liveness";

const PING_AFTER_MS = 200;
/** While it has only calls that may be silent for long, such as watches. */
const PING_WATCHED_AFTER_MS = 2000;

export interface LinkListener {
  onWelcome(link: Link, welcome: Welcome__Output): void;
  onAnswers(link: Link, answers: Answers[]): void;
  onStored(stored: StoredPrefixes__Output): void;
  /** A rate limit holds up some results. */
  onThrottled(): void;
  /** It takes no further calls, but may still answer. */
  onRetired(link: Link): void;
  onEnded(link: Link, failure: Failure): void;
  isClientIdle(): boolean;
}

export interface CallListener {
  onMessage(message: Buffer): void;
  /** failure: undefined if the node has ended the call with OK. */
  onEnd(failure: Failure | undefined): void;
}

export class Link {
  state: "connecting" | "ready" | "draining" | "ended" = "connecting";
  /** The id of the node, and what it can do. They are known from the welcome on. */
  node = 0;
  takesTraces = false;
  framesMax = 1;
  /** Other nodes are preferred until then. */
  avoidedUntil = 0;
  readonly address: string;
  readonly openedAt = performance.now();
  readonly connection: Connection;
  /** The stream keeps the API token with which it was opened. */
  readonly authorization: string | undefined;
  private readonly stream: Exchange;
  private readonly calls = new Set<Exchange>();
  /** Frames and unary calls. */
  private unanswered = 0;
  private stubCalls = 0;
  private hasUnheardCall = false;
  private bytesReadAtCheck = 0;
  /** When the oldest unanswered ping was sent. */
  private askedAt: number | undefined;
  private failure: Failure | undefined;

  constructor(
    target: Target,
    settings: Settings,
    sessionId: Buffer,
    readonly liveness: Liveness,
    private readonly listener: LinkListener,
  ) {
    this.address = formatAddress(target);
    this.authorization = settings.authorization();
    liveness.heard();
    this.connection = new Connection(target, settings, {
      onProgress: () => this.onProgress(),
      onGoAway: () => this.retire(),
      isClientIdle: () => listener.isClientIdle(),
    });
    this.stream = this.connection.open("/holdfast.v1.Cache/Stream", {
      onMessage: (message) => this.onResponse(message),
      onEnd: (status) => this.end(failureOf(status)),
    });
    this.stream.send(encodeHello(sessionId));
  }

  get isUsable(): boolean {
    return this.state === "ready" && this.connection.isOpen;
  }

  sendFrame(frame: Buffer): void {
    this.unanswered++;
    this.stream.send(frame);
  }

  /** So many frames have all their results, or unary calls have ended. */
  noteAnswered(count: number): void {
    this.unanswered -= count;
    if (this.state === "draining") this.endIfDrained();
  }

  /** Starts a unary call, which ends with the link at the latest. onEnd gets the response, or why there is none. */
  callUnary(
    path: string,
    request: Buffer,
    timeoutMs: number,
    onEnd: (answer: Buffer | Failure) => void,
    trace?: TraceHeaders,
  ): Exchange {
    let response: Buffer | undefined;
    this.unanswered++;
    const listener: CallListener = {
      onMessage: (message) => {
        response = message;
      },
      onEnd: (failure) => {
        onEnd(failure ?? response ?? noAnswer("STOPPED", `${this.address} has sent no response`));
        this.noteAnswered(1);
      },
    };
    return this.call(path, request, listener, timeoutMs, trace);
  }

  /** Starts a call with any number of responses, which ends with the link at the latest. */
  call(path: string, request: Buffer, listener: CallListener, timeoutMs = Infinity, trace?: TraceHeaders): Exchange {
    const exchange: Exchange = this.connection.open(
      path,
      {
        onMessage: (message) => listener.onMessage(message),
        onEnd: (status) => {
          this.calls.delete(exchange);
          listener.onEnd(status.code === Code.OK ? undefined : (this.failure ?? failureOf(status)));
        },
      },
      timeoutMs,
      trace,
    );
    this.calls.add(exchange);
    this.hasUnheardCall = true;
    exchange.send(request);
    exchange.halfClose();
    return exchange;
  }

  /** The call of a stub has the node watched. Nobody would retry it, so it outlasts the link if it can. */
  beginStubCall(): void {
    this.stubCalls++;
    this.hasUnheardCall = true;
  }

  endStubCall(): void {
    this.stubCalls--;
  }

  /** Pings a silent node, or gives it up. */
  check(elapsedMs: number): void {
    const isConnecting = this.state === "connecting";
    const { liveness } = this;
    const { bytesRead } = this.connection;
    // A ping waits behind a large frame. Meanwhile the node's flow control shows that it is alive.
    if (bytesRead > this.bytesReadAtCheck && this.stream.isSending) liveness.heard();
    this.bytesReadAtCheck = bytesRead;
    const verdict = isConnecting ? liveness.checkHandshake(elapsedMs) : liveness.check(elapsedMs, this.pingAfterMs());
    if (verdict === "ping") {
      this.askedAt ??= performance.now();
      this.stream.send(PING);
    } else if (verdict === "give up") {
      this.end(noAnswer("DEADLINE", "no answer"));
    }
  }

  /** Takes no further calls, and ends when those that were sent have their answers. */
  retire(): void {
    if (this.state === "draining" || this.state === "ended") return;
    this.state = "draining";
    this.listener.onRetired(this);
    this.endIfDrained();
  }

  end(cause: Failure): void {
    if (this.state === "ended") return;
    this.state = "ended";
    // The status of the stream says nothing about the calls on it.
    const reason = cause.reason === "DEADLINE" ? "DEADLINE" : "STOPPED";
    this.failure = noAnswer(reason, `the connection to ${this.address} is lost: ${cause.message}`);
    this.listener.onEnded(this, cause);
    this.stream.cancel();
    for (const call of this.calls) call.cancel();
    this.connection.close();
  }

  /** What has become of the calls that had no answer when it ended. */
  get loss(): Failure {
    return this.failure ?? noAnswer("STOPPED", `the connection to ${this.address} is lost`);
  }

  private endIfDrained(): void {
    if (!this.unanswered) this.end(noAnswer("STOPPED", "it is shutting down, or the connection is being replaced"));
  }

  private pingAfterMs(): number {
    if (this.unanswered || this.hasUnheardCall) return PING_AFTER_MS;
    return this.calls.size || this.stubCalls ? PING_WATCHED_AFTER_MS : Infinity;
  }

  private onProgress(): void {
    if (this.state === "ended") return; // the next link has the liveness now
    this.hasUnheardCall = false;
    this.liveness.heard();
  }

  private onResponse(message: Buffer): void {
    const { welcome, answers, goodbye, pong, stored, throttled } = decodeResponse(message);
    if (welcome && this.state === "connecting") this.onWelcome(welcome);
    if (pong && this.askedAt !== undefined) {
      this.liveness.noteRoundTrip(performance.now() - this.askedAt);
      this.askedAt = undefined;
    }
    if (stored && this.state !== "ended") this.listener.onStored(stored);
    if (throttled) this.listener.onThrottled();
    if (answers.length) this.listener.onAnswers(this, answers);
    if (goodbye) this.retire();
  }

  private onWelcome(welcome: Welcome__Output): void {
    this.state = "ready";
    this.node = welcome.node;
    this.takesTraces = welcome.takesTraces;
    this.framesMax = Math.max(1, welcome.framesInFlightMax - 1); // with a full window the node would read no ping
    this.liveness.connected(performance.now() - this.openedAt);
    this.listener.onWelcome(this, welcome);
    // The handshake had several round trips, so a ping measures one.
    this.askedAt = performance.now();
    this.stream.send(PING);
  }
}
