// A circuit breaker for each shard, shared by all caches of a client. A shard is down when it has answered none of their
// calls for `outageTimeoutMs`. One that is only slow or throttled is not, because its load would move to the database.
import { setMaxListeners } from "node:events";
import { performance } from "node:perf_hooks";
import type { Core } from "../core";
import { type HoldfastError, isOfRateLimit, refusal, toError } from "../errors";
import * as keys from "../operations/keys";
import { mayPass } from "../pipeline/attempts";
import { Ticker } from "../ticker";
import { pause } from "../timers";
import type { CallOptions } from "../types";
import type { Binary } from "../wire/protobuf";

const TICK_MS = 20;
const THROTTLE_GRACE_MS = 750;
const PROBE = { timeoutMs: 1000, isBackground: true };
const PROBE_PAUSE_MS = 50;
/** Keeps reads away after a longer outage, while other processes retry their invalidations. */
const HEAD_START_MS = 500;
const OUTAGE = refusal("DEADLINE", "the key's shard does not answer");

/** It opens only once. After the outage, its shard gets a new one. */
class Breaker {
  readonly down = new AbortController();
  waiting = 0;
  silenceMs = 0;
  /** The count of all answers when it fell silent. */
  silentAt = 0;

  /** key: any key of the shard. */
  constructor(
    readonly group: number,
    public key: Binary,
    readonly readsFrom = 0,
  ) {
    setMaxListeners(Infinity, this.down.signal);
  }

  get isDown(): boolean {
    return this.down.signal.aborted;
  }
}

export class Outages {
  /** By group, which is 0 while there is no shard map. */
  private readonly breakers = new Map<number, Breaker>();
  private readonly ticker = new Ticker((attentiveMs, now) => this.tick(attentiveMs, now));
  private downCount = 0;
  private answers = 0;
  /** That of the breaker which has opened last. */
  private silentAt = 0;
  private throttledUntil = -Infinity;
  private startEndsAt: number | undefined;

  constructor(private readonly cluster: Core) {}

  /** Whether the caller should go on without the cache. */
  isOutage(error: unknown): boolean {
    const failure = error as HoldfastError;
    return mayPass(failure.reason) && !isOfRateLimit(failure) && !this.cluster.isClosed;
  }

  /** Notes that a rate limit explains the silence for some time. */
  throttle(ms: number): void {
    this.throttledUntil = Math.max(this.throttledUntil, performance.now() + ms + THROTTLE_GRACE_MS);
  }

  wasThrottledWithin(ms: number): boolean {
    return performance.now() - this.throttledUntil < ms;
  }

  /** Runs a call, whose signal aborts when the key's shard is down. */
  async guard<Value>(
    key: Binary,
    purpose: "read" | "write",
    run: (signal: AbortSignal) => Promise<Value>,
  ): Promise<Value> {
    const breaker = this.breakerOf(key);
    if (breaker.isDown || (purpose === "read" && performance.now() < breaker.readsFrom)) throw toError(OUTAGE);
    breaker.waiting++;
    this.ticker.wake(TICK_MS);
    try {
      const value = await run(breaker.down.signal);
      this.noteAnswer(breaker);
      return value;
    } catch (error) {
      const { reason, outcome } = error as HoldfastError;
      if (!mayPass(reason)) this.noteAnswer(breaker);
      else if (breaker.isDown) throw toError(OUTAGE, outcome);
      throw error;
    } finally {
      breaker.waiting--;
    }
  }

  /**
   * `guard` for an invalidation. Connecting can take longer than `outageTimeoutMs`, and a short program may end right
   * after the call. So until the first answer, invalidations share one `timeoutMs`.
   */
  async guardAfterStart<Value>(key: Binary, run: (options: CallOptions) => Promise<Value>): Promise<Value> {
    const now = performance.now();
    this.startEndsAt ??= now + this.cluster.settings.timeoutMs;
    if (this.answers || now >= this.startEndsAt) return this.guard(key, "write", (signal) => run({ signal }));
    const value = await run({ timeoutMs: Math.ceil(this.startEndsAt - now) });
    this.answers++;
    return value;
  }

  /** Waits for a running call until the key's shard is down, but does not cancel it. */
  waitFor<Value>(key: Binary, call: Promise<Value>): Promise<Value> {
    return this.guard(key, "write", (signal) => {
      return new Promise((resolve, reject) => {
        const leave = () => reject(toError(OUTAGE));
        signal.addEventListener("abort", leave);
        call.then(resolve, reject).finally(() => signal.removeEventListener("abort", leave));
      });
    });
  }

  private breakerOf(key: Binary): Breaker {
    const group = this.cluster.session.map.locate(key)?.group ?? 0;
    const breaker = this.breakers.get(group) ?? new Breaker(group, key);
    this.breakers.set(group, breaker);
    if (breaker.isDown) return breaker;
    breaker.key = key;
    // If nothing has answered since another shard fell silent, the probe finds out about this one, and no caller waits.
    if (this.downCount && this.answers === this.silentAt) {
      breaker.silentAt = this.answers;
      void this.open(breaker);
    }
    return breaker;
  }

  private noteAnswer(breaker: Breaker): void {
    breaker.silenceMs = 0;
    this.answers++;
  }

  private tick(attentiveMs: number, now: number): number {
    let intervalMs = Infinity;
    for (const breaker of this.breakers.values()) {
      if (breaker.isDown) continue;
      if (breaker.waiting) {
        intervalMs = TICK_MS;
        if (!breaker.silenceMs) breaker.silentAt = this.answers;
        breaker.silenceMs = now < this.throttledUntil ? 0 : breaker.silenceMs + Math.min(attentiveMs, 2 * TICK_MS);
        if (breaker.silenceMs >= this.cluster.settings.outageTimeoutMs) void this.open(breaker);
      } else if (!breaker.silenceMs && now >= breaker.readsFrom) {
        this.breakers.delete(breaker.group); // Otherwise the silence adds up over calls with short timeouts.
      }
    }
    return intervalMs;
  }

  /** Cancels the shard's calls, and probes it until it answers again. Never rejects. */
  private async open({ group, key, down, silentAt }: Breaker): Promise<void> {
    const { log, outageTimeoutMs } = this.cluster.settings;
    const began = performance.now();
    this.silentAt = silentAt;
    down.abort();
    if (++this.downCount === 1) log("warn", `a shard has not answered for ${outageTimeoutMs} ms, so caches bypass it`);
    while (await this.isStillDown(key)) await pause(PROBE_PAUSE_MS);
    const now = performance.now();
    this.breakers.set(group, new Breaker(group, key, now - began > HEAD_START_MS ? now + HEAD_START_MS : 0));
    this.answers++;
    if (--this.downCount === 0 && !this.cluster.isClosed) log("info", "all shards answer again");
  }

  private async isStillDown(key: Binary): Promise<boolean> {
    try {
      await this.cluster.send(keys.get(key, {}).asLinearizable(), PROBE);
      return false;
    } catch (error) {
      return this.isOutage(error);
    }
  }
}

/** The core for those parts that also ask about outages. */
export interface GuardedCore extends Core {
  readonly outages: Outages;
}
