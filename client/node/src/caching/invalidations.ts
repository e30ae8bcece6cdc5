// Sends the invalidations of all caches of a client, and retries those that fail. Until then, their keys are bypassed.
import { performance } from "node:perf_hooks";
import { deletePrefix } from "../delete-prefix";
import { type HoldfastError, InvalidationPendingError, type Reason } from "../errors";
import * as keys from "../operations/keys";
import { mayPass } from "../pipeline/attempts";
import { clearTimeout, pause, setTimeout } from "../timers";
import type { CallOptions } from "../types";
import { type Binary, toBuffer } from "../wire/protobuf";
import { isMarker } from "./markers";
import type { GuardedCore } from "./outages";

/** Bounds the memory. Beyond it, a cache's whole prefix is invalidated instead. */
const PENDING_KEYS_MAX = 100_000;
const BATCH_MAX = 1000;
const PAUSE_MS = 50;
const PAUSE_AFTER_REFUSAL_MS = 2000;
/** How often a key is deleted while a write in doubt may still arrive. */
const REPEAT_MS = 250;
/** No retry would mend these. */
const MISTAKES = new Set<Reason>(["INVALID", "PERMISSION_DENIED", "UNKNOWN_NAMESPACE"]);

/** One key of a cache, or without a key all that have the prefix. */
export interface Invalidation {
  readonly prefix: Binary;
  readonly key?: Binary;
  /** Fetches the deleted value, so that a marker does not count as one. */
  readonly ignoresMarker?: boolean;
}

export class Invalidations {
  // There are two queues, so that a slow prefix holds up no key.
  private readonly keys: RetryQueue;
  private readonly prefixes: RetryQueue;
  private exitDelay: NodeJS.Timeout | undefined;
  private firstAttempts = 0;

  constructor(private readonly cluster: GuardedCore) {
    const onEmpty = () => {
      if (!this.count) this.releaseProcess();
    };
    this.keys = new RetryQueue(cluster, (key) => this.deleteKey(key, true), onEmpty);
    this.prefixes = new RetryQueue(cluster, (prefix) => this.deleteAll(prefix, true), onEmpty);
  }

  get count(): number {
    return this.keys.pending.size + this.prefixes.pending.size;
  }

  covers(key: Binary): boolean {
    for (const prefix of this.prefixes.pending.keys()) if (key.startsWith(prefix)) return true;
    return this.keys.pending.has(key);
  }

  /** Returns whether anything was deleted. Throws InvalidationPendingError if it will be retried. */
  send(what: Invalidation): Promise<boolean> {
    return this.track(this.attempt(what));
  }

  /** Makes `drain` wait for work that removes old values. */
  async track<Value>(work: Promise<Value>): Promise<Value> {
    this.firstAttempts++;
    try {
      return await work;
    } finally {
      this.firstAttempts--;
    }
  }

  get areConfirmed(): boolean {
    return !this.firstAttempts && !this.count;
  }

  /** Waits until all are confirmed, but at most for the client's timeout. */
  async drain(): Promise<void> {
    await this.waitUntil(() => this.areConfirmed, performance.now());
  }

  /**
   * If the invalidation of a key or prefix becomes pending, waits for its retries until the client's timeout, which
   * outlasts an election. It then returns true, because a retry does not tell whether anything was deleted.
   */
  async confirm<Value>(name: Binary, invalidation: Promise<Value>): Promise<Value | true> {
    const began = performance.now();
    try {
      return await invalidation;
    } catch (error) {
      const isConfirmed = () => !this.covers(name) && !this.cluster.isClosed;
      if (error instanceof InvalidationPendingError && (await this.waitUntil(isConfirmed, began))) return true;
      throw error;
    }
  }

  /** Makes an invalidation pending, until a delete succeeds that was sent after `settlesFrom`. */
  add({ prefix, key }: Invalidation, settlesFrom = 0): void {
    if (this.cluster.isClosed) return;
    // A script gets one more timeout to deliver its invalidations, but an outage must not keep it alive for ever.
    this.releaseProcess();
    this.exitDelay = setTimeout(() => {}, this.cluster.settings.timeoutMs);
    process.once("exit", this.close);
    if (key && this.keys.pending.size < PENDING_KEYS_MAX) this.keys.add(key, settlesFrom);
    else this.prefixes.add(prefix, settlesFrom);
  }

  readonly close = (): void => {
    if (this.count) {
      const message = `pending invalidations are given up (${this.count}), so old values may stay until they expire`;
      this.cluster.settings.log("error", message);
    }
    this.keys.pending.clear();
    this.prefixes.pending.clear();
    this.releaseProcess();
  };

  private async waitUntil(isDone: () => boolean, began: number): Promise<boolean> {
    const deadline = began + this.cluster.settings.timeoutMs;
    while (!isDone() && !this.cluster.isClosed && performance.now() < deadline) {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS)); // Unlike `pause`, it keeps the process alive.
    }
    return isDone();
  }

  private async attempt(what: Invalidation): Promise<boolean> {
    try {
      return await (what.key
        ? this.deleteKey(what.key, false, what.ignoresMarker)
        : this.deleteAll(what.prefix, false));
    } catch (caught) {
      const error = caught as HoldfastError;
      if (MISTAKES.has(error.reason) || this.cluster.isClosed) throw error;
      this.add(what);
      throw new InvalidationPendingError(error);
    }
  }

  private releaseProcess(): void {
    clearTimeout(this.exitDelay);
    process.off("exit", this.close);
  }

  private async deleteKey(key: Binary, isBackground: boolean, returnsPrevious = false): Promise<boolean> {
    const remove = keys.remove(key, { returnsPrevious });
    const send = (options: CallOptions) => this.cluster.submit(remove, { ...options, isBackground });
    const { deleted, value } = await this.cluster.outages.guardAfterStart(key, send);
    return deleted > 0 && !isMarker(value);
  }

  private async deleteAll(prefix: Binary, isBackground: boolean): Promise<boolean> {
    // Deleting a prefix may take long, so a quick delete first finds out whether there is an outage.
    await this.deleteKey(prefix, isBackground);
    return (await deletePrefix(this.cluster, toBuffer(prefix), { isBackground })).count > 0;
  }
}

interface Pending {
  readonly settlesFrom: number;
  dueAt: number;
}

class RetryQueue {
  /** A new failure replaces the entry, so that a delete which is already running does not settle it. */
  readonly pending = new Map<Binary, Pending>();
  private isRunning = false;

  constructor(
    private readonly cluster: GuardedCore,
    private readonly send: (name: Binary) => Promise<unknown>,
    private readonly onEmpty: () => void,
  ) {}

  add(name: Binary, settlesFrom: number): void {
    this.pending.set(name, { settlesFrom: Math.max(settlesFrom, this.pending.get(name)?.settlesFrom ?? 0), dueAt: 0 });
    if (!this.isRunning) void this.run();
  }

  /** Never rejects. */
  private async run(): Promise<void> {
    this.isRunning = true;
    while (this.pending.size) {
      const outcomes = await Promise.allSettled(this.nextBatch().map(([name, entry]) => this.retry(name, entry)));
      const errors: HoldfastError[] = outcomes.flatMap((outcome) =>
        outcome.status === "rejected" ? outcome.reason : [],
      );
      const refused = errors.find(({ reason }) => !mayPass(reason));
      if (refused) {
        this.cluster.settings.log(
          "warn",
          `a pending invalidation was refused, and will be retried: ${refused.message}`,
        );
        await pause(PAUSE_AFTER_REFUSAL_MS);
      } else if (errors.length || !outcomes.length) {
        await pause(PAUSE_MS);
      }
    }
    this.isRunning = false;
    this.onEmpty();
  }

  /** Moves the batch to the end of the line, so that a shard which stays down does not hold up the others. */
  private nextBatch(): [Binary, Pending][] {
    const now = performance.now();
    const batch: [Binary, Pending][] = [];
    for (const [name, entry] of this.pending) {
      if (entry.dueAt <= now) batch.push([name, entry]);
      if (batch.length === BATCH_MAX) break;
    }
    for (const [name, entry] of batch) {
      this.pending.delete(name);
      this.pending.set(name, entry);
    }
    return batch;
  }

  private async retry(name: Binary, entry: Pending): Promise<void> {
    const sentAt = performance.now();
    await this.send(name);
    if (sentAt < entry.settlesFrom) entry.dueAt = sentAt + REPEAT_MS;
    else if (this.pending.get(name) === entry) this.pending.delete(name);
  }
}
