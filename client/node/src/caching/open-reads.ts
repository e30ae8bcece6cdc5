// Remembers the reads after which a caller may load a row and set it, so that the set can lose to an invalidation.
//
// Keyv does not say which read a set belongs to, or whether one will follow at all. So the reads of a key are only
// counted, and a set must be right for whichever of them it follows.
import { createHash } from "node:crypto";
import { performance } from "node:perf_hooks";
import type { Binary } from "../wire/protobuf";

/** After this time, a set no longer counts as the end of a load. */
export const OPEN_MS = 30_000;
const KEYS_MAX = 100_000;

/** The open reads of one key. */
export class KeyReads {
  /** What the key held at the latest read. Undefined if that read bypassed the cache. */
  revision: bigint | undefined;
  until = 0;
  /** The end of the last set that is running. */
  lastSet: Promise<unknown> | undefined;
  /** When a set has last removed the value of another process. */
  evictedAt = -Infinity;
  private currentCount = 0;
  /** Those that have seen an earlier revision. */
  private outdatedCount = 0;
  private outdatedUntil = 0;
  private offer: { digest: string; missingCount: number } | undefined;

  get isOpen(): boolean {
    const hasReads = this.currentCount + this.outdatedCount > 0 && performance.now() < this.until;
    return hasReads || this.lastSet !== undefined;
  }

  add(revision: bigint | undefined, openMs: number): void {
    this.expire();
    if (revision !== this.revision && this.currentCount) {
      this.outdatedCount += this.currentCount;
      this.outdatedUntil = this.until;
      this.currentCount = 0;
    }
    if (revision !== this.revision) this.offer = undefined;
    this.revision = revision;
    this.currentCount++;
    this.until = Math.max(this.until, performance.now() + openMs);
  }

  /** Ends one read. Returns the revision that the value may replace, or undefined if it may be older than that. */
  take(json: string): bigint | undefined {
    this.expire();
    const outdatedCount = this.outdatedCount;
    if (this.currentCount) this.currentCount--;
    else if (outdatedCount) this.outdatedCount--;
    if (!outdatedCount) return this.revision;
    // A value that is offered more often than there are outdated reads has also come from a current one.
    const digest = createHash("sha256").update(json).digest("hex");
    if (this.offer?.digest !== digest) this.offer = { digest, missingCount: outdatedCount + 1 };
    return --this.offer.missingCount > 0 ? undefined : this.revision;
  }

  /** Lets the other reads replace what a set has stored, because no invalidation has come in between. */
  advance(from: bigint, to: bigint, ttlMs: number): void {
    if (this.revision !== from) return;
    this.revision = to;
    this.until = Math.min(this.until, performance.now() + ttlMs); // Its expiry would look like an invalidation.
  }

  private expire(): void {
    const now = performance.now();
    if (now >= this.outdatedUntil) this.outdatedCount = 0;
    if (now >= this.until) this.currentCount = 0;
  }
}

export class OpenReads {
  /** In the order of their latest reads. */
  private readonly byKey = new Map<Binary, KeyReads>();

  add(key: Binary, revision: bigint | undefined, openMs = OPEN_MS): void {
    const reads = this.byKey.get(key) ?? new KeyReads();
    this.byKey.delete(key);
    this.prune();
    reads.add(revision, Math.min(openMs, OPEN_MS));
    this.byKey.set(key, reads);
  }

  of(key: Binary): KeyReads | undefined {
    const reads = this.byKey.get(key);
    return reads?.isOpen ? reads : undefined;
  }

  private prune(): void {
    const now = performance.now();
    for (const [key, { until }] of this.byKey) {
      if (now < until && this.byKey.size < KEYS_MAX) return;
      this.byKey.delete(key);
    }
  }
}
