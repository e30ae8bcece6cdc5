// The invalidations and writes of one cache.
import * as check from "../arguments";
import { waitForLink } from "../channel";
import * as keys from "../operations/keys";
import { waitForRow } from "../operations/loads";
import type { Operation } from "../pipeline/call";
import type { Binary } from "../wire/protobuf";
import type { Flights } from "./flights";
import { escaped } from "./markers";
import type { Scope } from "./scope";

export class Writes {
  /** The turn of the last write that waits to learn of its job. Later writes must not overtake it. */
  private lastTurn: Promise<unknown> | undefined;

  constructor(
    private readonly scope: Scope,
    private readonly flights: Flights,
  ) {}

  /** Returns whether the key existed. */
  invalidate(key: Binary, ignoresMarker = false): Promise<boolean> {
    const { cluster, prefix } = this.scope;
    return cluster.invalidations.send({ prefix, key, ignoresMarker }).finally(() => this.flights.detach(key));
  }

  async invalidateAll(prefix: Binary): Promise<void> {
    await this.scope.cluster.invalidations.send({ prefix }).finally(() => this.flights.detach());
  }

  /** Invalidates the keys with a prefix whose stored bytes are selected, or all of them if it cannot find out. */
  async invalidateSome(prefix: Binary, isSelected: (data: Buffer) => boolean): Promise<void> {
    try {
      await this.invalidate(prefix); // Unlike a scan, it notices an outage quickly.
      for await (const items of this.scope.pages(prefix)) {
        const selected = items.filter(({ value }) => isSelected(value));
        await Promise.all(selected.map(({ key }) => this.invalidate(key.toString("latin1"))));
      }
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
