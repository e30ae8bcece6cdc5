// The reads of one cache. They try the near cache, then a plain get on the stream, and only then a load.
import { performance } from "node:perf_hooks";
import * as check from "../arguments";
import type { HoldfastError } from "../errors";
import * as keys from "../operations/keys";
import { waitForRow } from "../operations/loads";
import { LEVEL_NUMBERS, type Result } from "../wire/frames";
import { type Binary, NO_BYTES, toBuffer } from "../wire/protobuf";
import { type Flights, Uncached } from "./flights";
import { Loading } from "./loading";
import { ABSENT, isReserved } from "./markers";
import { enclosingLoads } from "./nesting";
import type { Lookup, Scope, Wanted } from "./scope";
import { Slots } from "./slots";

const BYPASS_LOADS_MAX = 32;

/** ttlMs: what remains of the TTL, or 0. If it throws, the value counts as missing. */
type Decode<Value> = (data: Buffer, ttlMs: number) => Value;

export class Reads {
  private readonly slots: Slots;

  constructor(
    private readonly scope: Scope,
    private readonly flights: Flights,
  ) {
    this.slots = new Slots(scope.options.maxBypassLoads ?? BYPASS_LOADS_MAX);
  }

  getOrLoad(key: Binary, wanted: Wanted): Promise<unknown> {
    const decode = (data: Buffer) => this.scope.checked(wanted.codec.decode(data));
    return this.read(key, decode, (lookup) => this.load(lookup, wanted), !wanted.absent);
  }

  /** For a caller that goes to the database by itself. Under write-behind, a miss waits until the row is current. */
  get<Value>(key: Binary, decode: Decode<Value>): Promise<Value | undefined> {
    return this.read(key, decode, async () => {
      if (!this.scope.hasWriteBehind(key)) return undefined;
      await this.scope.cluster.submit(waitForRow(key), {}).catch((error: HoldfastError) => {
        const isRowFinal = error.reason === "NOT_STORED" || error.reason === "UNKNOWN_CONSUMER";
        if (!isRowFinal) throw error;
      });
      return undefined;
    });
  }

  private async read<Value>(
    key: Binary,
    decode: Decode<Value>,
    onMiss: (lookup: Lookup) => Promise<Value | undefined>,
    trustsAbsent = true,
  ): Promise<Value | undefined> {
    const { scope } = this;
    const { cluster, label } = scope;
    const boundMs = scope.options.maxStalenessMs;
    // Inside a loader, a stale hit would be cached again for a whole TTL.
    const near = boundMs && !enclosingLoads().length ? cluster.near : undefined;
    const get = keys.get(key, near ? { level: "BOUNDED", boundMs } : {});
    const held = near && !cluster.invalidations.covers(key) && accept(near.hit(get), decode, trustsAbsent);
    if (held) {
      cluster.telemetry.countLookup(label, "hit");
      return held.value;
    }

    const lookup: Lookup = { key, began: performance.now(), result: "error", isBypassed: false, awaited: 0 };
    return cluster.telemetry.observeLookup(label, lookup, async () => {
      const stored = await scope
        .ask(lookup, (options) => near?.fetch(get, options) ?? cluster.submit(get, options))
        .catch(missIfFormerPrimary);
      const hit = accept(stored, decode, trustsAbsent);
      lookup.result = hit ? "hit" : "miss";
      try {
        return hit ? hit.value : await onMiss(lookup);
      } finally {
        if (lookup.isBypassed) lookup.result = "bypass";
      }
    });
  }

  private async load(lookup: Lookup, wanted: Wanted): Promise<unknown> {
    const { scope } = this;
    if (enclosingLoads().some(({ cluster, key }) => cluster === scope.cluster && key === lookup.key)) {
      check.invalid("loader", `of "${toBuffer(lookup.key)}" asks for its own key: let it read the database`);
    }
    const load = () => new Loading(scope, this.slots, lookup, wanted).run();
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
