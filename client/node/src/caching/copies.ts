// Get and set for callers that go to the database by themselves, as those of Keyv do. A miss leaves a marker in its key,
// and the set that follows replaces only that marker. See docs/internals/caching.md#a-get-followed-by-a-set.
import { performance } from "node:perf_hooks";
import * as check from "../arguments";
import type { Failure, HoldfastError } from "../errors";
import { loggedKey } from "../logging";
import * as keys from "../operations/keys";
import { mayPass } from "../pipeline/attempts";
import type { Operation } from "../pipeline/call";
import { CLOCK_MARGIN_MS } from "../pipeline/requests";
import type { Result } from "../wire/frames";
import type { Binary } from "../wire/protobuf";
import type { CacheParts } from "./cache";
import { ABSENT, isMarker, UNCLAIMED } from "./markers";
import { type KeyReads, OPEN_MS, OpenReads } from "./open-reads";
import type { Decode } from "./reads";

const MARKER_MS = 2 * OPEN_MS;
/** Covers the round trips between a marker's read and the last set that may follow it. */
const MARKER_MS_MIN = 1.5 * OPEN_MS;

export interface Copy {
  readonly json: string;
  readonly ttlMs: number;
}

/** Returns what to store, or undefined to delete the key. isLoaded: whether the set follows a miss. */
type Prepare = (isLoaded: boolean) => Copy | undefined;

function hasQueuedChange({ reason, field }: Failure): boolean {
  return reason === "BUSY" && field === "cached";
}

export class Copies {
  private readonly openReads = new OpenReads();

  /** refreshMs: a hit whose TTL is shorter may be followed by a load too. */
  constructor(
    private readonly parts: CacheParts,
    private readonly refreshMs: number,
  ) {}

  get<Value>(key: Binary, decode: Decode<Value>): Promise<Value | undefined> {
    return this.parts.reads.get(key, decode, {
      onHit: ({ revision, ttlMs }) => {
        if (ttlMs && ttlMs <= this.refreshMs) this.openReads.add(key, revision);
      },
      onMiss: (stored) => this.open(key, stored),
    });
  }

  /** Returns whether the value was stored. A set that follows a miss throws only for a wrong argument. */
  set(key: Binary, prepare: Prepare): Promise<boolean> {
    const reads = this.openReads.of(key);
    if (!reads) return this.write(key, () => prepare(false));
    const run = () => this.write(key, () => prepare(true), reads);
    const running = reads.lastSet ? reads.lastSet.then(run) : run();
    const ended = Promise.allSettled([running]).then(() => {
      if (reads.lastSet === ended) reads.lastSet = undefined;
    });
    reads.lastSet = ended;
    return ended.then(() => running);
  }

  /** Never rejects. */
  private async open(key: Binary, stored: Result | undefined): Promise<void> {
    if (!stored) return this.openReads.add(key, undefined);
    const { revision, value, ttlMs } = stored;
    // A value that this reader cannot use stays, because it may be of use to another.
    if (revision && !isMarker(value)) return this.openReads.add(key, revision, ttlMs || OPEN_MS);
    try {
      this.openReads.add(key, await this.mark(key, stored));
    } catch (caught) {
      const error = caught as HoldfastError;
      // If the key is not writable, the set will say so. A new revision is as good as a marker's.
      if (error.reason === "CONDITION_FAILED" || mayPass(error.reason)) {
        this.openReads.add(key, error.revision || undefined);
      }
    }
  }

  /** Returns the revision of a marker that outlasts the load. */
  private async mark(key: Binary, { revision, value, ttlMs }: Result): Promise<bigint> {
    if (!value || value.equals(ABSENT)) {
      const put = keys.put(key, UNCLAIMED, { ttlMs: MARKER_MS, ifRevision: revision, cached: true });
      return (await this.send(key, put)).revision;
    }
    if (value.equals(UNCLAIMED) && ttlMs < MARKER_MS_MIN) await this.send(key, keys.touchIf(key, revision, MARKER_MS));
    return revision;
  }

  /** If the write fails for any reason, even in `prepare`, the key is invalidated. */
  private async write(key: Binary, prepare: () => Copy | undefined, reads?: KeyReads): Promise<boolean> {
    const { scope, writes, flights } = this.parts;
    const { cluster, prefix } = scope;
    // A shard refuses a write that arrives later than one margin after its deadline. The other is for the clocks.
    const arrivesBy = performance.now() + cluster.settings.timeoutMs + 2 * CLOCK_MARGIN_MS;
    let copy: Copy | undefined;
    try {
      copy = prepare();
      if (copy && reads) return await this.fill(key, copy, reads);
      reads?.take("");
      await this.send(key, copy ? putOf(key, copy) : keys.remove(key, {}));
      return true;
    } catch (caught) {
      const error = caught as HoldfastError;
      if (hasQueuedChange(error)) return false; // What the key holds is newer than any row.
      if (error.outcome === "UNKNOWN") cluster.invalidations.add({ prefix, key }, arrivesBy);
      else if (mayPass(error.reason)) cluster.invalidations.add({ prefix, key });
      else await writes.invalidate(key).catch(() => {}); // It is pending now, or was refused like the write.
      if (mayPass(error.reason) && !cluster.isClosed) return false;
      if (!copy || !reads) throw error;
      scope.warn(`${loggedKey(key, scope.label)} is not cached: ${error.message}`);
      return false;
    } finally {
      flights.detach(key);
    }
  }

  private async fill(key: Binary, copy: Copy, reads: KeyReads): Promise<boolean> {
    const { scope } = this.parts;
    const revision = reads.take(copy.json);
    const written = revision && (await this.sendIfUnchanged(key, putOf(key, copy, revision)));
    if (written) {
      reads.advance(revision, written.revision, copy.ttlMs);
      return true;
    }
    const { value, revision: otherRevision } = await this.send(key, keys.get(key, {}));
    if (value?.equals(Buffer.from(copy.json))) return true;
    // Either value may be the newer one. But if each load evicted, a busy key with changing values would never settle.
    if (value && !isMarker(value) && performance.now() - reads.evictedAt > OPEN_MS) {
      reads.evictedAt = performance.now();
      await this.sendIfUnchanged(key, keys.remove(key, { ifRevision: otherRevision }));
    }
    scope.warnOnce(
      "lost set",
      `a set of ${loggedKey(key, scope.label)} is not stored, because the key may have changed since a get missed it.` +
        " That is right for a cache: if the store has the only copy of its values, give it guardLoads: false",
    );
    return false;
  }

  private sendIfUnchanged(key: Binary, operation: Operation<Result>): Promise<Result | undefined> {
    return this.send(key, operation).catch((error: HoldfastError) => {
      if (error.reason !== "CONDITION_FAILED") throw error;
      return undefined;
    });
  }

  private send(key: Binary, operation: Operation<Result>): Promise<Result> {
    const { cluster } = this.parts.scope;
    cluster.markers.take(key); // Otherwise a conditional write would first delete a marker that `client.get` has hidden.
    return cluster.outages.guard(key, "write", (signal) =>
      cluster.submit(operation, { signal, isFinal: hasQueuedChange }),
    );
  }
}

function putOf(key: Binary, { json, ttlMs }: Copy, ifRevision?: bigint): Operation<Result> {
  return keys.put(key, check.bytes(json, "value"), { ttlMs, ifRevision, cached: true });
}
