// The store for Keyv 5 and 6, cache-manager and NestJS, which is exported as "holdfast-client/keyv". It imports none of them.
import { EventEmitter } from "node:events";
import * as check from "../arguments";
import { type CacheParts, partsOf } from "../caching/cache";
import type { Holdfast } from "../client";
import { InvalidationPendingError } from "../errors";
import type { CacheKey, CacheOptions, Loader } from "../types";
import type { Binary } from "../wire/protobuf";
import { belongsTo, codecOf, fromEnvelope, type Owners, ownerMark, toEnvelope } from "./values";

/** Keyv 5 has this namespace by default, and NestJS and Keyv 6 have none. All of them get the same keys. */
const DEFAULT_NAMESPACE = "keyv";
const TTL_MS_MIN = 10;
const TTL_MS_MAX = 315_360_000_000;
/** They follow the namespace in the names of owners: see `#placeOf`. */
const ALIAS = "\0alias";
const BARE = "\0bare";

/** `ttlMs` applies to values that are given no TTL of their own. */
export type KeyvHoldfastOptions = Omit<CacheOptions, "codec">;

/** Where a key of Keyv is stored. */
interface Place {
  readonly key: Binary;
  readonly owners: Owners;
  /** Whether it has a colon that could be that of a namespace. */
  readonly isAmbiguous: boolean;
  /** Whether Keyv 5 takes it for another key. */
  readonly isAlias: boolean;
}

/**
 * Read the rows of a database with the store's own `wrap`. A `get` followed by a `set`, as in the `wrap` of
 * cache-manager, can store a row that was invalidated in between. Each Keyv needs a store of its own.
 */
export class KeyvHoldfast extends EventEmitter {
  /** The types of Keyv 5 demand it. */
  readonly opts = {};
  readonly #parts: CacheParts;
  #namespace: string | undefined;
  /** How many instances of Keyv 6 have taken this store. */
  #keyv6Count = 0;
  /** Whether Keyv 5 has passed a key without its namespace, as it does with `useKeyPrefix: false`. */
  #getsBareKeys = false;

  constructor(client: Holdfast, options: KeyvHoldfastOptions) {
    super();
    if (typeof client?.cache !== "function") check.invalid("client", "must be the result of connect()");
    if ("codec" in Object(options)) check.invalid("codec", "is not an option of a Keyv store: use client.cache");
    this.#parts = partsOf(client.cache(options));
    Object.assign(this.opts, { dialect: "holdfast", url: "" }); // Keyv 5 reads these if a store has `iterator`.
  }

  /** Only Keyv 6 asks for these, and nothing else tells a store which version it serves. */
  get capabilities(): undefined {
    this.#keyv6Count++;
    return undefined;
  }

  /** Keyv sets it. It follows the prefix in each key. */
  get namespace(): string | undefined {
    return this.#namespace;
  }

  set namespace(name: string | undefined) {
    if (this.#keyv6Count > 1 && name !== this.#namespace) {
      check.invalid("namespace", "would change for another Keyv too: give each Keyv a store of its own");
    }
    this.#namespace = name;
  }

  /** `Cache.getOrLoad` on the keys of this store, so a `del`, `set` or `clear` always wins over a running load. */
  async wrap<Value>(key: CacheKey, loader: Loader<Value>, ttlMs?: number): Promise<Value | undefined> {
    check.callable(loader, "loader");
    const place = this.#placeOf(key, true);
    const expiresTooSoon = ttlMs && ttlMs < TTL_MS_MIN;
    if (expiresTooSoon && !this.#parts.scope.hasWriteBehind(place.key)) return (await loader()) ?? undefined;
    const codec = codecOf(place.owners);
    const absent = place.isAmbiguous ? Buffer.from(codec.encode(undefined)) : undefined;
    const wanted = { loader, codec, absent, isAlias: place.isAlias, ttlMs: ttlMs ? this.#ttlOf(ttlMs) : undefined };
    return (await this.#parts.reads.getOrLoad(place.key, wanted)) as Value | undefined;
  }

  async get(key: string): Promise<string | undefined> {
    return this.#logged(() => {
      const place = this.#placeOf(key);
      return this.#parts.reads.get(place.key, (data, ttlMs) => toEnvelope(data, ttlMs, place.owners, this.#isInKeyv6));
    });
  }

  /** Returns whether the value was stored. If it was not, the key is invalidated. */
  async set(key: string, envelope: string, ttlMs?: number): Promise<boolean> {
    const store = () => {
      const place = this.#placeOf(key);
      return this.#parts.writes.setCopy(place.key, () => {
        const json = fromEnvelope(check.anyText(envelope, "value"), place.owners, this.#isInKeyv6);
        const expiresTooSoon = ttlMs && ttlMs < TTL_MS_MIN;
        return json === undefined || expiresTooSoon ? undefined : { json, ttlMs: this.#ttlOf(ttlMs) };
      });
    };
    return (await this.#logged(() => this.#unconfirmed(store()))) ?? false;
  }

  /** Returns false if the key did not exist, or if its invalidation is pending. It never deletes a row. */
  async delete(key: string): Promise<boolean> {
    return (await this.#logged(() => this.#parts.writes.invalidate(this.#placeOf(key).key))) ?? false;
  }

  /** Invalidates the keys with the store's prefix and Keyv's namespace. In an outage, it may also hit other namespaces. */
  async clear(): Promise<void> {
    const owners = ["", ALIAS, BARE].map((kind) => ownerMark(this.#owner + kind));
    const isOwn = (data: Buffer) => belongsTo(data, owners);
    await this.#logged(() => this.#unconfirmed(this.#parts.writes.invalidateSome(this.#placeOf("", true).key, isOwn)));
  }

  /** Without this, Keyv 6 would list no keys and report no error. */
  iterator(): never {
    return check.invalid("iterator", "is not supported, because long keys are stored as hashes: use client.scan");
  }

  // Keyv 6 leaves the namespace to a store only if it has the following methods. Their calls share frames anyway.

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)));
  }

  async getMany(keys: string[]): Promise<(string | undefined)[]> {
    return Promise.all(keys.map((key) => this.get(key)));
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv 5 declares no result, but passes the booleans on.
  async setMany(entries: { key: string; value: string; ttl?: number }[]): Promise<any> {
    return Promise.all(entries.map(({ key, value, ttl }) => this.set(key, value, ttl)));
  }

  /** Keyv 6, which does not look at this type, gets one boolean for each key. */
  async deleteMany(keys: string[]): Promise<boolean> {
    const results = await Promise.all(keys.map((key) => this.delete(key)));
    return this.#isInKeyv6 ? (results as never) : results.every(Boolean);
  }

  get #isInKeyv6(): boolean {
    return this.#keyv6Count > 0;
  }

  get #owner(): string {
    return this.namespace === DEFAULT_NAMESPACE ? "" : (this.namespace ?? "");
  }

  /**
   * Keyv 5 puts its namespace before a key unless it is there already, or `useKeyPrefix` is off. So "user:17" must be
   * stored in the place of "17", where Keyv would delete it. If the two can be told apart, they get different owners.
   */
  #placeOf(key: CacheKey, isOfWrap = false): Place {
    const name = check.cacheKey(key);
    const lead = `${this.namespace}:`;
    const mayHaveLead = !this.#isInKeyv6 && Boolean(this.namespace);
    const hasLead = mayHaveLead && name.startsWith(lead);
    this.#getsBareKeys ||= mayHaveLead && !hasLead && !isOfWrap;
    const bare = hasLead ? name.slice(lead.length) : name;
    const owner = this.#owner;
    const isAlias = hasLead && isOfWrap;
    const isAmbiguous = isAlias || `${owner}${bare}`.includes(":");
    const usual = owner || isAmbiguous ? ownerMark(owner) : "";
    let owners = [usual];
    if (isAlias) owners = [ownerMark(owner + ALIAS)];
    else if (mayHaveLead && !hasLead)
      owners = this.#getsBareKeys ? [ownerMark(owner + BARE)] : [usual, ownerMark(owner + BARE)];
    return { key: this.#parts.scope.keyOf(owner ? lead + bare : bare), owners, isAmbiguous, isAlias };
  }

  /** A `set` or `clear` removes old values, so closing the client waits for it. */
  #unconfirmed<Value>(write: Promise<Value>): Promise<Value> {
    return this.#parts.scope.cluster.invalidations.track(write);
  }

  #ttlOf(ttlMs: number | undefined): number {
    if (!ttlMs) return this.#parts.scope.ttlMs;
    return check.ttlMs(ttlMs > TTL_MS_MAX ? TTL_MS_MAX : ttlMs, "ttl");
  }

  /** Keyv and cache-manager swallow most errors, so they are logged here. A pending invalidation is none. */
  async #logged<Value>(call: () => Promise<Value>): Promise<Value | undefined> {
    try {
      return await call();
    } catch (error) {
      if (error instanceof InvalidationPendingError) return undefined;
      this.#parts.scope.warn(`a call of Keyv has failed: ${(error as Error).message}`);
      throw error;
    }
  }
}
