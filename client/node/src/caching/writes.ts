// The invalidations and writes of one cache.
import { performance } from "node:perf_hooks";
import * as check from "../arguments";
import { waitForLink } from "../channel";
import type { Failure, HoldfastError } from "../errors";
import * as keys from "../operations/keys";
import { waitForRow } from "../operations/loads";
import { scanPage } from "../operations/ranges";
import { mayPass } from "../pipeline/attempts";
import { type Operation, Pages } from "../pipeline/call";
import { CLOCK_MARGIN_MS } from "../pipeline/requests";
import { type Binary, NO_BYTES, toBuffer } from "../wire/protobuf";
import type { Flights } from "./flights";
import { escaped } from "./markers";
import type { Scope } from "./scope";

function hasQueuedChange({ reason, field }: Failure): boolean {
  return reason === "BUSY" && field === "cached";
}

export class Writes {
  /** The turn of the last write that waits to learn of its job. Later writes must not overtake it. */
  private lastTurn: Promise<unknown> | undefined;

  constructor(
    private readonly scope: Scope,
    private readonly flights: Flights,
  ) {}

  /** Returns whether the key existed. */
  invalidate(key: Binary): Promise<boolean> {
    const { cluster, prefix } = this.scope;
    return cluster.invalidations.send({ prefix, key }).finally(() => this.flights.detach(key));
  }

  async invalidateAll(prefix: Binary): Promise<void> {
    await this.scope.cluster.invalidations.send({ prefix }).finally(() => this.flights.detach());
  }

  /** Invalidates the keys with a prefix whose stored bytes are selected, or all of them if it cannot find out. */
  async invalidateSome(prefix: Binary, isSelected: (data: Buffer) => boolean): Promise<void> {
    try {
      await this.invalidate(prefix); // Unlike a scan, it notices an outage quickly.
      const pages = new Pages();
      let from = NO_BYTES;
      do {
        const page = await this.scope.cluster.submit(scanPage(toBuffer(prefix), from, {}, pages), {});
        const selected = page.items.filter(({ value }) => isSelected(value));
        await Promise.all(selected.map(({ key }) => this.invalidate(key.toString("latin1"))));
        from = page.next;
      } while (from.length);
      this.flights.detach();
    } catch {
      await this.invalidateAll(prefix);
    }
  }

  set(key: Binary, data: Buffer): Promise<void> {
    return this.writeBehind(key, keys.put(key, check.bytes(escaped(data), "value"), { ttlMs: this.scope.ttlMs }));
  }

  remove(key: Binary): Promise<void> {
    return this.writeBehind(key, keys.remove(key, { removes: true }));
  }

  /**
   * Stores a copy of a row without a ticket. If that fails for any reason, even in `prepare`, the key is invalidated.
   * Returns false if the reason may pass, and throws any other. If `prepare` returns nothing, the key is deleted.
   */
  async setCopy(key: Binary, prepare: () => { json: string; ttlMs: number } | undefined): Promise<boolean> {
    const { cluster, prefix } = this.scope;
    // A shard refuses a write that arrives later than one margin after its deadline. The other is for the clocks.
    let arrivesBy = 0;
    try {
      const copy = prepare();
      const write = copy
        ? keys.put(key, check.bytes(copy.json, "value"), { ttlMs: copy.ttlMs, cached: true })
        : keys.remove(key, {});
      arrivesBy = performance.now() + cluster.settings.timeoutMs + 2 * CLOCK_MARGIN_MS;
      await cluster.outages.guard(key, "write", (signal) =>
        cluster.submit(write, { signal, isFinal: hasQueuedChange }),
      );
      return true;
    } catch (caught) {
      const error = caught as HoldfastError;
      if (error.outcome === "UNKNOWN") cluster.invalidations.add({ prefix, key }, arrivesBy);
      else if (hasQueuedChange(error))
        return false; // What the key holds is newer than any row.
      else if (mayPass(error.reason)) cluster.invalidations.add({ prefix, key });
      else await this.invalidate(key).catch(() => {}); // It is pending now, or was refused like the write.
      if (mayPass(error.reason) && !cluster.isClosed) return false;
      throw error;
    } finally {
      this.flights.detach(key);
    }
  }

  /** The cluster has the only copy of such a write, so it is refused if no job would store it. */
  private async writeBehind(key: Binary, write: Operation): Promise<void> {
    const { cluster, options } = this.scope;
    if (!options.writeBehind) {
      check.invalid("writeBehind", "is needed for set and remove: without it, change the database and call invalidate");
    }
    if (this.lastTurn || !cluster.stored.covers(key)) {
      const turn = Promise.allSettled([this.demandJob(key), this.lastTurn]);
      this.lastTurn = turn;
      const [job] = await turn;
      if (this.lastTurn === turn) this.lastTurn = undefined;
      if (job.status === "rejected") throw job.reason;
    }
    await cluster.submit(write, {}).finally(() => this.flights.detach(key));
  }

  private async demandJob(key: Binary): Promise<void> {
    const { cluster } = this.scope;
    await waitForLink(cluster); // The welcome names the jobs.
    if (!cluster.stored.covers(key)) await cluster.submit(waitForRow(key), {});
  }
}
