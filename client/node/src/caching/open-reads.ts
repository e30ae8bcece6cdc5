// Remembers what a key held when its loads began, so that their sets can lose to an invalidation.
//
// Keyv does not say which miss a set belongs to, and a load that fails sets nothing. So the misses of a key are only
// counted, and a set must be right for whichever of them it follows.
import { createHash } from "node:crypto";
import { performance } from "node:perf_hooks";
import type { Binary } from "../wire/protobuf";

/** After this time, a load is taken to have failed, and no longer holds up later ones. */
const OPEN_MS = 30_000;
const KEYS_MAX = 100_000;

/** The open misses of one key. */
class KeyReads {
  /** What the key held at the latest miss. Undefined if that bypassed the cache. */
  private revision: bigint | undefined;
  private currentCount = 0;
  private currentUntil = 0;
  /** Those that have seen an earlier revision. */
  private outdatedCount = 0;
  private outdatedUntil = 0;
  private offer: { digest: string; missingCount: number } | undefined;

  get isEmpty(): boolean {
    return this.currentCount + this.outdatedCount === 0;
  }

  add(revision: bigint | undefined): void {
    const now = performance.now();
    if (now >= this.outdatedUntil) this.outdatedCount = 0;
    if (now >= this.currentUntil) this.currentCount = 0;
    if (revision !== this.revision && this.currentCount) {
      this.outdatedCount += this.currentCount;
      this.outdatedUntil = this.currentUntil;
      this.currentCount = 0;
    }
    if (revision !== this.revision) this.offer = undefined;
    this.revision = revision;
    this.currentCount++;
    this.currentUntil = now + OPEN_MS;
  }

  take(json: string): bigint | undefined {
    const outdatedCount = this.outdatedCount;
    if (this.currentCount) this.currentCount--;
    else this.outdatedCount--;
    if (!outdatedCount) return this.revision;
    // A value that is offered more often than there are outdated misses has also come from a current one.
    const digest = createHash("sha256").update(json).digest("hex");
    if (this.offer?.digest !== digest) this.offer = { digest, missingCount: outdatedCount + 1 };
    this.offer.missingCount--;
    return this.offer.missingCount > 0 ? undefined : this.revision;
  }
}

export class OpenReads {
  /** In the order of their latest misses. */
  private readonly misses = new Map<Binary, KeyReads>();
  /** Any hit may begin a refresh, so this is the revision of a key's earliest hit since its last refresh. */
  private readonly hits = new Map<Binary, bigint>();

  addMiss(key: Binary, revision: bigint | undefined): void {
    const reads = this.misses.get(key) ?? new KeyReads();
    reads.add(revision);
    this.misses.delete(key);
    this.misses.set(key, reads);
    if (this.misses.size <= KEYS_MAX) return;
    const [oldest] = this.misses.keys();
    this.misses.delete(oldest as Binary);
  }

  hasMiss(key: Binary): boolean {
    return this.misses.has(key);
  }

  /** Ends one load. Returns the revision that its value may replace, or undefined if it may be older than that. */
  takeMiss(key: Binary, json: string): bigint | undefined {
    const reads = this.misses.get(key);
    const revision = reads?.take(json);
    if (reads?.isEmpty) this.misses.delete(key);
    return revision;
  }

  addHit(key: Binary, revision: bigint): void {
    if (this.hits.has(key)) return;
    if (this.hits.size >= KEYS_MAX) this.hits.clear();
    this.hits.set(key, revision);
  }

  /** The same as `takeMiss`, for a refresh. */
  takeHit(key: Binary): bigint | undefined {
    const revision = this.hits.get(key);
    this.hits.delete(key);
    return revision;
  }
}
