// The calls of a client. Each checks and copies its arguments before it returns, and leaves the rest to the pipeline.
import type { ChannelInterface } from "@grpc/grpc-js";
import * as check from "./arguments";
import { Cache } from "./caching/cache";
import { StubChannel, waitForLink } from "./channel";
import { Cluster } from "./cluster";
import { deletePrefix } from "./delete-prefix";
import { Devices } from "./devices";
import { watchKeys } from "./key-watch";
import * as keys from "./operations/keys";
import { scanPage } from "./operations/ranges";
import { Pages } from "./pipeline/call";
import { readSettings } from "./settings";
import type * as t from "./types";
import { interruptible } from "./watching";
import type { Result } from "./wire/frames";
import { type Binary, detached, NO_BYTES, toBuffer } from "./wire/protobuf";

const PUT_OPTIONS = { ...check.PUT, ...check.CALL };
const TTL_OPTIONS = { ttlMs: check.ttlMs, ...check.CALL };
const DELETE_OPTIONS = { ...check.DELETE, ...check.CALL };
const INCREMENT_OPTIONS = { ...check.INCREMENT, ...check.CALL };

/** Returns immediately: each call waits for a node within its own timeout. One client serves a whole process. */
export function connect(...options: [t.ConnectOptions?]): Holdfast {
  return new Holdfast(...options);
}

/**
 * The keys of one namespace. Every failure is a HoldfastError.
 *
 * Calls on one key take effect in the order in which they were made, without waiting for each other.
 */
export class Holdfast {
  /** The settings of devices. */
  readonly devices: Devices;
  readonly #cluster: Cluster;

  constructor(...options: [t.ConnectOptions?]) {
    this.#cluster = new Cluster(readSettings(options));
    this.devices = new Devices(this.#cluster);
  }

  /** Creates a cache for the rows of a database. Keep one for each prefix. */
  cache<Value = unknown>(options: t.CacheOptions<Value>): Cache<Value> {
    return new Cache(this.#cluster, options);
  }

  /** Reads a key, linearizably unless another level is given. Undefined: it does not exist. */
  async get(key: t.Bytes, ...options: [t.ReadOptions?]): Promise<t.Item | undefined> {
    const read = check.last(options, check.READ);
    const name = check.key(key);
    return this.#toItem(name, await this.#cluster.submit(keys.get(name, read), read));
  }

  /** Returns the new revision. A condition that does not hold is CONDITION_FAILED. */
  async put(key: t.Bytes, value: t.Bytes, ...options: [(t.PutOptions & t.CallOptions)?]): Promise<bigint> {
    const call = check.last(options, PUT_OPTIONS);
    const operation = keys.put(check.key(key), check.bytes(value, "value"), call);
    return (await this.#cluster.submit(operation, call)).revision;
  }

  /** Writes if the key has this revision; 0: if it does not exist. */
  async compareAndSet(key: t.Bytes, revision: t.Integer, value: t.Bytes, ...options: [(t.Ttl & t.CallOptions)?]) {
    return this.put(key, value, { ...check.last(options, TTL_OPTIONS), ifRevision: revision });
  }

  /** Returns whether the key existed. */
  async delete(key: t.Bytes, ...options: [(t.DeleteOptions & t.CallOptions)?]): Promise<boolean> {
    const call = check.last(options, DELETE_OPTIONS);
    return (await this.#cluster.submit(keys.remove(check.key(key), call), call)).deleted > 0;
  }

  /** The same as `delete`, but write-behind also deletes the key's row, even if the key is not cached. */
  async remove(key: t.Bytes, ...options: [(t.DeleteOptions & t.CallOptions)?]): Promise<boolean> {
    const call = check.last(options, DELETE_OPTIONS);
    return (await this.#cluster.submit(keys.remove(check.key(key), { ...call, removes: true }), call)).deleted > 0;
  }

  /** Returns the sum. */
  async increment(key: t.Bytes, ...options: [(t.IncrementOptions & t.CallOptions)?]): Promise<bigint> {
    const call = check.last(options, INCREMENT_OPTIONS);
    return (await this.#cluster.submit(keys.increment(check.key(key), call), call)).number;
  }

  /** Gives an existing key a new time to live. */
  async touch(key: t.Bytes, ttlMs: number | "forever", ...options: [t.CallOptions?]): Promise<void> {
    await this.renew(key, ttlMs, ...options);
  }

  /** The same as `touch`, but returns whether the key exists. */
  async renew(key: t.Bytes, ttlMs: number | "forever", ...options: [t.CallOptions?]): Promise<boolean> {
    if (ttlMs === undefined) check.invalid("ttlMs", 'is required: give one, or "forever" if the key must never expire');
    const operation = keys.touch(check.key(key), ttlMs === "forever" ? 0 : check.ttlMs(ttlMs, "ttlMs"));
    return (await this.#cluster.submit(operation, check.last(options, check.CALL))).revision > 0n;
  }

  /** Runs `then` if all compares hold, else `otherwise`, atomically. All keys must be in one shard. */
  async txn(
    compares: t.Compare[],
    then: t.Step[],
    otherwise: t.Step[] = [],
    ...options: [t.CallOptions?]
  ): Promise<t.TxnResult> {
    const call = check.last(options, check.CALL);
    const thenSteps = check.list(then, "steps").map(keys.step);
    const otherSteps = check.list(otherwise, "steps").map(keys.step);
    const operation = keys.txn(check.list(compares, "compares").map(keys.compare), thenSteps, otherSteps);
    const { succeeded = false, results = [] } = (await this.#cluster.submit(operation, call)).txn ?? {};
    const steps = succeeded ? thenSteps : otherSteps;
    return {
      succeeded,
      results: results.map(({ revision, value, number }, at) => {
        const found = this.#cluster.markers.hide(steps[at].key, value)
          ? { revision: 0n, value: undefined }
          : { revision, value };
        return { ...found, sum: steps[at].isIncrement ? number : undefined };
      }),
    };
  }

  /** Reads any number of keys, but not at one moment. Fails if one of them cannot be read. */
  async getMany(names: readonly t.Bytes[], ...options: [t.ReadOptions?]): Promise<(t.Item | undefined)[]> {
    const read = check.last(options, check.READ);
    const checked = check.list(names, "keys").map((key) => check.key(key));
    const gets = checked.map((key) => keys.get(key, read));
    const results = await this.#cluster.batches.run(gets, read);
    return results.map((result, at) => this.#toItem(checked[at], result));
  }

  /** Writes any number of keys, but not atomically. If only some are stored, the outcome is UNKNOWN. */
  async putMany(entries: Iterable<readonly [t.Bytes, t.Bytes]>, ...options: [(t.Ttl & t.CallOptions)?]): Promise<void> {
    const call = check.last(options, TTL_OPTIONS);
    if (!entries?.[Symbol.iterator]) check.invalid("entries", "must be a Map or pairs, as from Object.entries");
    const puts = Array.from(entries, (pair) => {
      if (check.list(pair, "entry").length !== 2) check.invalid("entry", "must be [key, value]");
      return keys.put(check.key(pair[0]), check.bytes(pair[1], "value"), call);
    });
    return this.#cluster.batches.run(puts, call).then(() => {}); // `await` would hold the bytes of a refused batch
  }

  /** Yields the keys with a prefix. Each page is consistent, but the whole is not a snapshot. */
  async *scan(prefix: t.Bytes, ...options: [t.ReadOptions?]): AsyncGenerator<t.Item, void> {
    const read = check.last(options, check.READ);
    const range = Buffer.from(check.bytes(prefix, "prefix"));
    const pages = new Pages();
    let from = NO_BYTES;
    do {
      const page = await this.#cluster.submit(scanPage(range, from, read, pages), read);
      for (const { key, value, revision, ttlMs } of page.items) {
        if (this.#cluster.markers.hide(key, value)) continue;
        yield {
          key: detached(key),
          value: detached(value),
          revision: BigInt(revision),
          ttlMs: Number(ttlMs) || undefined,
        };
      }
      from = page.next;
    } while (from.length);
  }

  /** Deletes page by page, not atomically. */
  async deletePrefix(prefix: t.Bytes, ...options: [t.CallOptions?]): Promise<t.Deleted> {
    const call = check.last(options, check.CALL);
    const range = Buffer.from(check.bytes(prefix, "prefix"));
    if (!range.length) check.invalid("prefix", "is empty, which would delete all keys");
    return deletePrefix(this.#cluster, range, call);
  }

  /** Yields the existing keys and then each change once, even when nodes fail. `close` ends the loop. */
  watch(
    watched: { prefix: t.Bytes } | { key: t.Bytes },
    ...options: [t.WatchOptions?]
  ): AsyncGenerator<t.WatchEvent, void> {
    return interruptible((leaving) => watchKeys(this.#cluster, watched, options, leaving));
  }

  /** What this client has read, written, watched and imported, for a client in any language. */
  exportToken(): Buffer {
    return this.#cluster.session.tokens.export();
  }

  /** SESSION reads now see what the token's client has seen. Another cluster's fails here, or in the next read. */
  importToken(token: Uint8Array): void {
    this.#cluster.session.tokens.import(Buffer.from(check.bytes(token, "token")));
  }

  /**
   * The `channelOverride` for generated stubs. It has TLS and the API token, and retries no call. Requests without a
   * namespace get the client's, in the services where none means "default".
   */
  async channel(): Promise<ChannelInterface> {
    await waitForLink(this.#cluster);
    return new StubChannel(this.#cluster);
  }

  /**
   * Ends watches, retries and the calls that were not sent yet. An idle client does not keep the process alive anyway.
   * If some invalidations are not confirmed, it first waits for them, up to `timeoutMs`.
   */
  close(): void {
    void this.shutdown();
  }

  /** The same as `close`, but resolves when it has finished, so that `process.exit()` may follow. It never rejects. */
  shutdown(): Promise<void> {
    return this.#cluster.close();
  }

  #toItem(key: Binary, { value = NO_BYTES, revision, ttlMs }: Result): t.Item | undefined {
    if (!revision || this.#cluster.markers.hide(key, value)) return undefined;
    return { key: toBuffer(key), value, revision, ttlMs: ttlMs || undefined };
  }
}
