// Get and set for callers that go to the database by themselves, as those of Keyv do. The miss of a load leaves a marker
// in its key, and its set replaces only that marker. See docs/internals/caching.md#a-get-followed-by-a-set.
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
import { OpenReads } from "./open-reads";

/** A load that takes longer is not stored. */
const LOAD_MS_MAX = 600_000;
/** It is longer, so that not every miss has to renew a marker. */
const MARKER_MS = LOAD_MS_MAX + 60_000;

/** Who gets or sets a key. A wrap and an interceptor load it after a miss, and a refresh after a hit. */
export type Caller = "program" | "wrap" | "interceptor" | "refresh";

export interface Copy {
  readonly json: string;
  readonly ttlMs: number;
}

/** Returns what to store, or undefined to delete the key. isLoaded: whether a loader has returned it. */
type Prepare = (isLoaded: boolean) => Copy | undefined;

function hasQueuedChange({ reason, field }: Failure): boolean {
  return reason === "BUSY" && field === "cached";
}

export class Copies {
  private readonly openReads = new OpenReads();

  constructor(private readonly parts: CacheParts) {}

  /** Call it for every hit, because a refresh may follow. */
  noteHit(key: Binary, { revision }: Result): void {
    this.openReads.addHit(key, revision);
  }

  /** Call it between a miss and its load. stored: undefined if the cache is bypassed. Never rejects. */
  async beginLoad(key: Binary, stored: Result | undefined): Promise<void> {
    if (!stored) return this.openReads.addMiss(key, undefined);
    const { revision, value } = stored;
    // A value that this reader cannot use stays, because it may be of use to another.
    if (revision && !isMarker(value)) return this.openReads.addMiss(key, revision);
    try {
      this.openReads.addMiss(key, await this.mark(key, stored));
    } catch (caught) {
      const error = caught as HoldfastError;
      // If the key is not writable, the set will say so. A new revision is as good as a marker's.
      if (error.reason === "CONDITION_FAILED" || mayPass(error.reason)) {
        this.openReads.addMiss(key, error.revision || undefined);
      }
    }
  }

  isLoading(key: Binary): boolean {
    return this.openReads.hasMiss(key);
  }

  /** Returns whether the value was stored. If the write fails for any reason, the key is invalidated. */
  async set(key: Binary, caller: Caller, prepare: Prepare): Promise<boolean> {
    const { scope, writes, flights } = this.parts;
    const { cluster, prefix } = scope;
    // A shard refuses a write that arrives later than one margin after its deadline. The other is for the clocks.
    const arrivesBy = performance.now() + cluster.settings.timeoutMs + 2 * CLOCK_MARGIN_MS;
    const isLoaded = caller === "refresh" || (caller !== "program" && this.isLoading(key));
    let copy: Copy | undefined;
    try {
      copy = prepare(isLoaded);
      if (isLoaded) return await this.fill(key, caller, copy);
      await this.send(key, writeOf(key, copy));
      return true;
    } catch (caught) {
      const error = caught as HoldfastError;
      if (hasQueuedChange(error)) return false; // What the key holds is newer than any row.
      if (error.outcome === "UNKNOWN") cluster.invalidations.add({ prefix, key }, arrivesBy);
      else if (mayPass(error.reason)) cluster.invalidations.add({ prefix, key });
      else await writes.invalidate(key).catch(() => {}); // It is pending now, or was refused like the write.
      if (mayPass(error.reason) && !cluster.isClosed) return false;
      if (!copy || !isLoaded) throw error;
      scope.warn(`${loggedKey(key, scope.label)} is not cached: ${error.message}`);
      return false;
    } finally {
      flights.detach(key);
    }
  }

  /** Returns the revision of a marker that outlasts the load. */
  private async mark(key: Binary, { revision, value, ttlMs }: Result): Promise<bigint> {
    if (!value || value.equals(ABSENT)) {
      const put = keys.put(key, UNCLAIMED, { ttlMs: MARKER_MS, ifRevision: revision, cached: true });
      return (await this.send(key, put)).revision;
    }
    if (value.equals(UNCLAIMED) && ttlMs < LOAD_MS_MAX) await this.send(key, keys.touchIf(key, revision, MARKER_MS));
    return revision;
  }

  /** Stores the result of a load, unless the key may have changed since that began. */
  private async fill(key: Binary, caller: Caller, copy: Copy | undefined): Promise<boolean> {
    const { openReads } = this;
    const revision = caller === "refresh" ? openReads.takeHit(key) : openReads.takeMiss(key, copy?.json ?? "");
    if (!revision) return false;
    try {
      await this.send(key, writeOf(key, copy, revision));
      return true;
    } catch (error) {
      if ((error as HoldfastError).reason === "CONDITION_FAILED") return false;
      throw error;
    }
  }

  private send(key: Binary, operation: Operation<Result>): Promise<Result> {
    const { cluster } = this.parts.scope;
    cluster.markers.take(key); // Otherwise a conditional write would first delete a marker that `client.get` has hidden.
    return cluster.outages.guard(key, "write", (signal) =>
      cluster.submit(operation, { signal, isFinal: hasQueuedChange }),
    );
  }
}

function writeOf(key: Binary, copy: Copy | undefined, ifRevision?: bigint): Operation<Result> {
  if (!copy) return keys.remove(key, { ifRevision });
  return keys.put(key, check.bytes(copy.json, "value"), { ttlMs: copy.ttlMs, ifRevision, cached: true });
}
