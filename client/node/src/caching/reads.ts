// The reads of one cache. They try the near cache, then a plain get on the stream, and only then a load.
import { performance } from "node:perf_hooks";
import * as check from "../arguments";
import type { HoldfastError } from "../errors";
import { loggedKey } from "../logging";
import * as keys from "../operations/keys";
import { waitForRow } from "../operations/loads";
import { LEVEL_NUMBERS, type Result } from "../wire/frames";
import { type Binary, NO_BYTES } from "../wire/protobuf";
import { Absences } from "./absences";
import { type Flights, Uncached } from "./flights";
import { Loading } from "./loading";
import { ABSENT, isReserved } from "./markers";
import { enclosingLoads } from "./nesting";
import type { Lookup, Scope, Wanted } from "./scope";
import { Slots } from "./slots";

const BYPASS_LOADS_MAX = 32;
/** A hit on an absence that may be null or undefined. */
const UNTOLD = {};

/** ttlMs: what remains of the TTL, or 0. If it throws, the value counts as missing. */
export type Decode<Value> = (data: Buffer, ttlMs: number) => Value;

/** Learns what a get has found in the cluster. */
export interface Observer {
  onHit(stored: Result): void;
  /** stored: undefined if the cache is bypassed. */
  onMiss(stored: Result | undefined): void;
}

interface Reader<Value> {
  readonly decode: Decode<Value>;
  /** Whether a marker of absence is a hit. Otherwise it may be that of another caller's key. */
  readonly trustsAbsent: boolean;
  /** Whether a stored absence is a result. Otherwise it is a miss. */
  readonly takesAbsence: boolean;
  readonly onHit?: Observer["onHit"];
  onMiss(lookup: Lookup, stored: Result | undefined): Promise<Value | undefined>;
}

export class Reads {
  private readonly slots: Slots;
  private readonly absences: Absences;

  constructor(
    private readonly scope: Scope,
    private readonly flights: Flights,
  ) {
    this.slots = new Slots(scope.options.maxBypassLoads ?? BYPASS_LOADS_MAX);
    this.absences = new Absences(scope);
  }

  getOrLoad(key: Binary, wanted: Wanted): Promise<unknown> {
    const decode = (data: Buffer) => this.scope.checked(wanted.codec.decode(data));
    const onMiss = (lookup: Lookup) => this.load(lookup, wanted);
    return this.read(key, { decode, onMiss, trustsAbsent: !wanted.absent, takesAbsence: true });
  }

  /** For a caller that goes to the database by itself. Under write-behind, a miss waits until the row is current. */
  get<Value>(key: Binary, decode: Decode<Value>, observer?: Observer): Promise<Value | undefined> {
    const onMiss = async (_: Lookup, stored: Result | undefined) => {
      // A key that is cached as absent has no queued change.
      if (this.scope.hasWriteBehind(key) && !stored?.value?.equals(ABSENT)) await this.waitForRow(key);
      observer?.onMiss(stored);
      return undefined;
    };
    return this.read(key, { decode, onMiss, onHit: observer?.onHit, trustsAbsent: false, takesAbsence: false });
  }

  private async read<Value>(key: Binary, reader: Reader<Value>): Promise<Value | undefined> {
    const { scope } = this;
    const { cluster, label } = scope;
    const boundMs = scope.options.maxStalenessMs;
    // Inside a loader, a stale hit would be cached again for a whole TTL.
    const near = boundMs && !enclosingLoads().length ? cluster.near : undefined;
    const get = keys.get(key, near ? { level: "BOUNDED", boundMs } : {});
    const held = near && !cluster.invalidations.covers(key) && this.hitOf(key, near.hit(get), reader);
    if (held && held !== UNTOLD) {
      cluster.telemetry.countLookup(label, "hit");
      return held.value as Value;
    }

    const lookup: Lookup = { key, began: performance.now(), result: "error", isBypassed: false, awaited: 0 };
    return cluster.telemetry.observeLookup(label, lookup, async () => {
      const stored = await scope
        .ask(lookup, (options) => near?.fetch(get, options) ?? cluster.submit(get, options))
        .catch(missIfFormerPrimary);
      let hit = this.hitOf(key, stored, reader);
      if (stored && hit === UNTOLD) hit = await this.absences.read(lookup, stored.revision);
      lookup.result = hit ? "hit" : "miss";
      try {
        return hit ? (hit.value as Value) : await reader.onMiss(lookup, stored);
      } finally {
        if (lookup.isBypassed) lookup.result = "bypass";
      }
    });
  }

  private hitOf(key: Binary, stored: Result | undefined, reader: Reader<unknown>): { value?: unknown } | undefined {
    const hit = accept(stored, reader.decode, reader.trustsAbsent);
    if (!stored || !hit) return undefined;
    if (hit.value === undefined) {
      return reader.takesAbsence ? (this.absences.recall(key, stored.revision) ?? UNTOLD) : undefined;
    }
    reader.onHit?.(stored);
    return hit;
  }

  private async waitForRow(key: Binary): Promise<void> {
    await this.scope.cluster.submit(waitForRow(key), {}).catch((error: HoldfastError) => {
      const isRowFinal = error.reason === "NOT_STORED" || error.reason === "UNKNOWN_CONSUMER";
      if (!isRowFinal) throw error;
    });
  }

  private async load(lookup: Lookup, wanted: Wanted): Promise<unknown> {
    const { scope } = this;
    if (enclosingLoads().some(({ cluster, key }) => cluster === scope.cluster && key === lookup.key)) {
      check.invalid(
        "loader",
        `of ${loggedKey(lookup.key, scope.label)} asks for its own key: let it read the database`,
      );
    }
    const load = () => new Loading(scope, this.slots, this.absences, lookup, wanted).run();
    const { outcome } = await (wanted.isAlias ? load() : this.flights.share(lookup, load));
    if (outcome.status === "rejected") throw outcome.reason;
    const row = outcome.value;
    return row instanceof Uncached ? row.value : row && scope.decode(wanted.codec, row);
  }
}

function missIfFormerPrimary(error: HoldfastError): undefined {
  if (error.reason !== "READ_ONLY") throw error;
  return undefined;
}

/** Returns undefined unless a plain get has found a hit. It leaves all other formats to the node. */
function accept<Value>(
  stored: Result | undefined,
  decode: Decode<Value>,
  trustsAbsent: boolean,
): { value?: Value } | undefined {
  // A former primary of 0.7.0 answers at the level ANY, and no invalidation reaches it.
  if (!stored?.revision || stored.level === LEVEL_NUMBERS.ANY) return undefined;
  const { value = NO_BYTES, ttlMs } = stored;
  if (isReserved(value)) return trustsAbsent && value.equals(ABSENT) ? {} : undefined;
  try {
    return { value: decode(value, ttlMs) };
  } catch {
    return undefined;
  }
}
