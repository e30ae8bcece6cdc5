// The loading cache, as callers see it.
import * as check from "../arguments";
import type { Cluster } from "../cluster";
import type * as t from "../types";
import { Flights } from "./flights";
import { Reads } from "./reads";
import { Scope } from "./scope";
import { Writes } from "./writes";

const LOAD_OPTIONS = { ttlMs: check.ttlMs };

export interface CacheParts {
  readonly scope: Scope;
  readonly reads: Reads;
  readonly writes: Writes;
  readonly flights: Flights;
}

/** Opens a cache to the adapters of this package. */
export let partsOf: (cache: Cache) => CacheParts;

/**
 * Keeps the rows of a database in the cluster. Get one from `client.cache`.
 *
 * Over all processes and languages, only one caller loads a missing key, and an invalidation always wins over a running
 * load. During an outage, callers load without the cache.
 */
export class Cache<Value = unknown> {
  readonly #scope: Scope;
  readonly #flights = new Flights();
  readonly #reads: Reads;
  readonly #writes: Writes;

  static {
    partsOf = (cache) => ({ scope: cache.#scope, reads: cache.#reads, writes: cache.#writes, flights: cache.#flights });
  }

  constructor(cluster: Cluster, options: t.CacheOptions<Value>) {
    this.#scope = new Scope(cluster, options);
    this.#reads = new Reads(this.#scope, this.#flights);
    this.#writes = new Writes(this.#scope, this.#flights);
  }

  /**
   * Returns the cached value, or calls the loader and caches its result. Null or undefined means that there is no row.
   * Each caller gets a copy of its own. A value that would come back changed, such as an instance of a class, is
   * returned uncached, with a warning. An error of the loader is thrown as it is, and is not cached.
   *
   * The loader must read what is committed now: from the primary, and not inside a transaction that is already open.
   */
  getOrLoad(
    key: t.CacheKey,
    loader: () => PromiseLike<Value | undefined> | Value | undefined,
    ...options: [{ ttlMs?: number }?]
  ): Promise<Value | undefined>;
  getOrLoad(
    key: t.CacheKey,
    loader: t.Loader<Value>,
    ...options: [{ ttlMs?: number }?]
  ): Promise<Value | null | undefined>;
  async getOrLoad(key: t.CacheKey, loader: t.Loader<Value>, ...options: [{ ttlMs?: number }?]): Promise<unknown> {
    const { ttlMs } = check.last(options, LOAD_OPTIONS);
    check.callable(loader, "loader");
    const wanted = { loader, ttlMs, codec: this.#scope.codec };
    return await this.#reads.getOrLoad(this.#scope.keyOf(key), wanted);
  }

  /**
   * Call it after the change of the database is committed. If the cluster has not confirmed it within the
   * client's timeout, it throws InvalidationPendingError.
   */
  async invalidate(key: t.CacheKey): Promise<void> {
    const stored = this.#scope.keyOf(key);
    await this.#scope.cluster.invalidations.confirm(stored, this.#writes.invalidate(stored));
  }

  /** The same as `invalidate`, for all keys of the cache. */
  async invalidateAll(): Promise<void> {
    const { cluster, prefix } = this.#scope;
    await cluster.invalidations.confirm(prefix, this.#writes.invalidateAll(prefix));
  }

  /**
   * Writes a value that write-behind stores in the database. It needs `writeBehind`. Without that, change the database
   * and call `invalidate`, because two writers could reach the database and the cache in different orders.
   */
  async set(key: t.CacheKey, value: Value): Promise<void> {
    if (value == null) check.invalid("value", `is ${value}: call remove to delete the row`);
    await this.#writes.set(this.#scope.rowKeyOf(key), this.#scope.encodeRow(value));
  }

  /** Deletes a value, and lets write-behind delete its row. It needs `writeBehind`. */
  async remove(key: t.CacheKey): Promise<void> {
    await this.#writes.remove(this.#scope.rowKeyOf(key));
  }
}
