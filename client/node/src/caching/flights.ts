// Lets the callers of one key in this process share a load, unless its result could be too old for them.
import { clearTimeout, setTimeout } from "../timers";
import type { Binary } from "../wire/protobuf";
import type { Absence } from "./absences";
import { enclosingLoads } from "./nesting";
import type { Lookup } from "./scope";

/** How long a caller waits for the load of another before it starts its own. */
export const LOAD_WAIT_MS_MAX = 30_000;
/** Keeps callers from taking turns if loads keep ending without a value. */
export const AWAITED_LOADS_MAX = 2;
/** The errors of an AbortSignal, and of axios for one. */
const CANCELLATIONS = new Set(["AbortError", "TimeoutError", "CanceledError"]);

/** A result of the loader that cannot be cached. Only the loader's own caller may have it. */
export class Uncached {
  constructor(readonly value: unknown) {}
}

/** The encoded row, or how the loader has said that there is none. */
export type Row = Buffer | Uncached | Absence;

export interface Loaded {
  readonly outcome: PromiseSettledResult<Row>;
  /** When the outcome is known to have been current. A later caller may have followed an invalidation. */
  readonly currentAt: number;
}

/** Whether the loader's own caller has hung up, which is no reason for others to fail. */
function isCancelled({ outcome }: Loaded): boolean {
  return outcome.status === "rejected" && CANCELLATIONS.has(outcome.reason?.name);
}

export class Flights {
  /** A flight that takes too long resolves without a result. */
  private readonly running = new Map<Binary, Promise<Loaded | undefined>>();
  /** Those inside another load, which need no slot. */
  private readonly nested = new WeakSet<object>();

  /** The second flight that a caller meets began after it, and so suits it. `load` must not reject. */
  async share(lookup: Lookup, load: () => Promise<Loaded>): Promise<Loaded> {
    const { key, began } = lookup;
    const isNested = enclosingLoads().length > 0;
    for (let flight = this.running.get(key); flight; flight = this.running.get(key)) {
      if (isNested && !this.nested.has(flight)) break; // It may need the slot that this caller holds.
      if (++lookup.awaited > AWAITED_LOADS_MAX) return load();
      const loaded = await flight;
      if (loaded?.outcome.status === "fulfilled" && loaded.outcome.value instanceof Uncached) {
        lookup.awaited = AWAITED_LOADS_MAX; // The next value would be no better.
      } else if (loaded && loaded.currentAt > began && !isCancelled(loaded)) {
        return loaded;
      }
    }
    const loading = load();
    const flight = new Promise<Loaded | undefined>((resolve) => {
      const end = (loaded?: Loaded) => {
        clearTimeout(timer);
        if (this.running.get(key) === flight) this.running.delete(key);
        resolve(loaded);
      };
      const timer = setTimeout(() => end(), LOAD_WAIT_MS_MAX).unref();
      void loading.then(end);
    });
    this.running.set(key, flight);
    if (isNested) this.nested.add(flight);
    return loading;
  }

  /** Saves later callers the wait for a load that they could not use. Without a key, it applies to all. */
  detach(key?: Binary): void {
    if (key) this.running.delete(key);
    else this.running.clear();
  }
}
