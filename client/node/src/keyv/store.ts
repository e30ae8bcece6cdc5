// The store for Keyv 5 and 6, cache-manager and NestJS, which is exported as "holdfast-client/keyv". It imports none of them.
import { EventEmitter } from "node:events";
import * as check from "../arguments";
import { type CacheParts, partsOf } from "../caching/cache";
import { Copies, type Copy } from "../caching/copies";
import { isReserved } from "../caching/markers";
import type { Observer } from "../caching/reads";
import { PREFIX_BYTES_MAX } from "../caching/scope";
import type { Holdfast } from "../client";
import { InvalidationPendingError } from "../errors";
import { loggedKey } from "../logging";
import type { CacheKey, CacheOptions, Loader } from "../types";
import type { Result } from "../wire/frames";
import type { Binary } from "../wire/protobuf";
import { findCaller, isInBundle } from "./callers";
import { belongsTo, codecOf, fromEnvelope, type Owners, ownerMark, toEnvelope } from "./values";

/** Keyv 5 has this namespace by default, and NestJS and Keyv 6 have none. All of them get the same keys. */
const DEFAULT_NAMESPACE = "keyv";
/** Keyv 5 uses a store's iterator only if its URL has the name of a store that it knows. */
const ITERABLE_URL = "holdfast, which can be iterated like etcd";
/** They follow the namespace in the names of owners: see `#placeOf`. */
const ALIAS = "\0alias";
const BARE = "\0bare";
const BUNDLE_WARNING =
  "Keyv is bundled, so a delete may lose to a running load of cache-manager or NestJS: mark keyv, cache-manager and" +
  " @nestjs/cache-manager as external, or load with store.wrap";

export type KeyvHoldfastOptions = Omit<Omit<CacheOptions, "ttlMs"> & OwnOptions, "codec">;

type OwnOptions = {
  /** The TTL of a loaded value that is given none: that of this store's or cache-manager's `wrap`. Default: no expiry. */
  ttlMs?: number;
  /** False lets `delete` and `clear` return in an outage, while their retries are still pending. Default: true. */
  confirmInvalidations?: boolean;
};

/** Where a key of Keyv is stored. */
interface Place {
  readonly key: Binary;
  readonly owners: Owners;
  /** Whether it has a colon that could be that of a namespace. */
  readonly isAmbiguous: boolean;
  /** Whether Keyv 5 takes it for another key. */
  readonly isAlias: boolean;
}

/** A `delete` or `clear` wins over the load of a `wrap`, in any process. Each Keyv needs a store of its own. */
export class KeyvHoldfast extends EventEmitter {
  /** The types of Keyv 5 demand it. */
  readonly opts = {};
  readonly #parts: CacheParts;
  readonly #copies: Copies;
  readonly #confirmsInvalidations: boolean;
  #namespace: string | undefined;
  /** How many instances of Keyv 6 have taken this store. */
  #keyv6Count = 0;
  /** Whether Keyv 5 has passed a key without its namespace, as it does with `useKeyPrefix: false`. */
  #getsBareKeys = false;
  #hasMissed = false;

  constructor(client: Holdfast, options: KeyvHoldfastOptions) {
    super();
    if (typeof client?.cache !== "function") check.invalid("client", "must be the result of connect()");
    if ("codec" in Object(options)) check.invalid("codec", "is not an option of a Keyv store: use client.cache");
    const { confirmInvalidations = true, ttlMs = check.TTL_MS_MAX, ...rest } = Object(options);
    this.#confirmsInvalidations = check.flag(confirmInvalidations, "confirmInvalidations");
    this.#parts = partsOf(client.cache({ ...rest, ttlMs }));
    this.#copies = new Copies(this.#parts);
    Object.assign(this.opts, { dialect: "holdfast", url: ITERABLE_URL });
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
  wrap<Value>(key: CacheKey, loader: () => PromiseLike<Value> | Value, ttlMs?: number): Promise<Value | undefined>;
  wrap<Value>(key: CacheKey, loader: Loader<Value>, ttlMs?: number): Promise<Value | null | undefined>;
  async wrap(key: CacheKey, loader: Loader<unknown>, ttl?: number): Promise<unknown> {
    check.callable(loader, "loader");
    const place = this.#placeOf(key, true);
    const ttlMs = readTtl(ttl);
    if (expiresTooSoon(ttlMs) && !this.#parts.scope.hasWriteBehind(place.key)) return loader();
    const codec = codecOf(place.owners);
    const absent = place.isAmbiguous ? Buffer.from(codec.encode(undefined)) : undefined;
    const wanted = {
      loader,
      codec,
      absent,
      isAlias: place.isAlias,
      ttlMs: ttlMs === undefined ? undefined : check.ttlMs(ttlMs, "ttl"),
    };
    return await this.#parts.reads.getOrLoad(place.key, wanted);
  }

  async get(key: string): Promise<string | undefined> {
    try {
      const place = this.#placeOf(key);
      let missed: Result | undefined;
      const envelope = await this.#read(place, {
        onHit: (stored) => this.#copies.noteHit(place.key, stored),
        onMiss: (stored) => {
          missed = stored;
        },
      });
      if (envelope !== undefined) return envelope;
      if (!this.#hasMissed && isInBundle()) this.#parts.scope.warnOnce("bundle", BUNDLE_WARNING);
      this.#hasMissed = true;
      if (findCaller() !== "program") await this.#copies.beginLoad(place.key, missed);
      return undefined;
    } catch (error) {
      this.#logFailure(error);
      throw error;
    }
  }

  /** Returns whether the value was stored. If it was not, the key is invalidated, or has changed during a load. */
  async set(key: string, envelope: string, ttl?: number): Promise<boolean> {
    try {
      const place = this.#placeOf(key);
      let caller = findCaller();
      if (caller === "program" && this.#copies.isLoading(place.key)) {
        // The interceptor calls the public `set` of cache-manager, whose caller is listed only a microtask later.
        await undefined;
        if (findCaller() === "interceptor") caller = "interceptor";
      }
      const prepare = (isLoaded: boolean) => this.#copyOf(place, envelope, ttl, isLoaded);
      return await this.#unconfirmed(this.#copies.set(place.key, caller, prepare));
    } catch (error) {
      this.#logFailure(error);
      throw error;
    }
  }

  /** Returns whether the key existed, or true if that is lost with the first attempt. It never deletes a row. */
  async delete(key: string): Promise<boolean> {
    return this.#logged(() => {
      const stored = this.#placeOf(key).key;
      return this.#confirmed(stored, this.#parts.writes.invalidate(stored, true));
    });
  }

  /** Invalidates the keys with the store's prefix and Keyv's namespace. In an outage, it may also hit other namespaces. */
  async clear(): Promise<void> {
    const owners = ["", ALIAS, BARE].map((kind) => ownerMark(this.#owner + kind));
    await this.#logged(() => {
      const prefix = this.#placeOf("", true).key;
      const cleared = this.#parts.writes.invalidateSome(prefix, (data) => belongsTo(data, owners));
      return this.#confirmed(prefix, this.#unconfirmed(cleared));
    });
  }

  /** Yields each key with its value. It throws at the end if it has left out long keys, which are stored as hashes. */
  // biome-ignore lint/suspicious/noExplicitAny: The type that Keyv 5 declares is not the one that it reads.
  async *iterator(): AsyncGenerator<any, void> {
    const prefix = this.#placeOf("", true).key;
    let hashedCount = 0;
    for await (const items of this.#parts.scope.pages(prefix)) {
      for (const { key, value, ttlMs } of items) {
        const isPending = this.#parts.scope.cluster.invalidations.covers(key.toString("latin1"));
        const entry = !isPending && this.#entryOf(key.toString("utf8", prefix.length), value, Number(ttlMs));
        if (entry && key[PREFIX_BYTES_MAX] === 0xff) hashedCount++;
        else if (entry) yield entry;
      }
    }
    if (hashedCount) check.invalid("iterator", `cannot list ${hashedCount} keys of over 1024 bytes: use shorter keys`);
  }

  /** Waits for pending invalidations. The client stays open, because others may share it. */
  async disconnect(): Promise<void> {
    await this.#parts.scope.cluster.invalidations.drain();
  }

  // Keyv 6 leaves the namespace to a store only if it has the following methods. Their calls share frames anyway.

  async has(key: string): Promise<boolean> {
    return (await this.#logged(() => this.#read(this.#placeOf(key)))) !== undefined;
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

  #read({ key, owners }: Place, observer?: Observer): Promise<string | undefined> {
    const decode = (data: Buffer, ttlMs: number) => toEnvelope(data, ttlMs, owners, this.#isInKeyv6);
    return this.#parts.reads.get(key, decode, observer);
  }

  /** Returns undefined if the key must be deleted instead. */
  #copyOf(place: Place, envelope: string, ttl: unknown, isLoaded: boolean): Copy | undefined {
    const json = fromEnvelope(check.anyText(envelope, "value"), place.owners, this.#isInKeyv6);
    const ttlMs = readTtl(ttl) ?? this.#defaultTtlMs(isLoaded);
    if (!isLoaded) this.#warnOfWriteBehind(place.key);
    return json === undefined || expiresTooSoon(ttlMs) ? undefined : { json, ttlMs };
  }

  /** Returns the key and value as Keyv has passed them, or undefined if it is a marker or another's value. */
  #entryOf(name: string, data: Buffer, ttlMs: number): [string, string] | undefined {
    const hasLead = !this.#isInKeyv6 && this.namespace && !this.#getsBareKeys;
    const isBare = !this.#isInKeyv6 && !belongsTo(data, [ownerMark(this.#owner)]);
    const owners = [ownerMark(isBare ? this.#owner + BARE : this.#owner)];
    try {
      const envelope = isReserved(data) ? undefined : toEnvelope(data, ttlMs, owners, this.#isInKeyv6);
      if (envelope === undefined) return undefined;
      return [hasLead && !isBare ? `${this.namespace}:${name}` : name, envelope];
    } catch {
      return undefined;
    }
  }

  /** Keyv passes a TTL of 0 as none, and both mean no expiry. Only what can be loaded again may expire all the same. */
  #defaultTtlMs(isLoaded: boolean): number {
    const { scope } = this.#parts;
    if (isLoaded || scope.ttlMs === check.TTL_MS_MAX) return scope.ttlMs;
    const remedy = "for a default TTL, give Keyv or cache-manager the option ttl";
    scope.warnOnce("ttl", `a set without a TTL never expires, because ttlMs applies only to loaded values: ${remedy}`);
    return check.TTL_MS_MAX;
  }

  #warnOfWriteBehind(key: Binary): void {
    const { scope } = this.#parts;
    if (!scope.hasWriteBehind(key)) return;
    scope.warnOnce(
      "row",
      "Keyv's set never reaches the table of write-behind: change rows with the set of client.cache",
    );
  }

  /** Waits for the retries of an invalidation that is pending, and throws if they are not confirmed in time. */
  async #confirmed<Value>(name: Binary, invalidation: Promise<Value>): Promise<Value | boolean> {
    const { scope } = this.#parts;
    try {
      if (!this.#confirmsInvalidations) return await invalidation;
      return await scope.cluster.invalidations.confirm(name, invalidation);
    } catch (error) {
      if (!(error instanceof InvalidationPendingError)) throw error;
      if (!this.#confirmsInvalidations) return false;
      const remedy =
        "give Keyv 5 throwOnErrors: true to see that, or the store confirmInvalidations: false to accept it";
      scope.warnOnce("delete", `the delete of ${loggedKey(name, scope.label)} is not confirmed yet: ${remedy}`);
      throw error;
    }
  }

  async #logged<Value>(call: () => Promise<Value>): Promise<Value> {
    try {
      return await call();
    } catch (error) {
      this.#logFailure(error);
      throw error;
    }
  }

  /** Keyv and cache-manager swallow most errors. */
  #logFailure(error: unknown): void {
    this.#parts.scope.warn(`a call of Keyv has failed: ${(error as Error).message}`);
  }
}

/** Returns undefined if there is none. Keyv 5 passes on text, as from an environment variable. */
function readTtl(ttl: unknown): number | undefined {
  if (ttl == null || ttl === "") return undefined;
  const ttlMs = typeof ttl === "string" ? Number(ttl) : ttl;
  if (typeof ttlMs !== "number" || Number.isNaN(ttlMs)) check.invalid("ttl", "must be a number of milliseconds");
  return ttlMs === 0 ? check.TTL_MS_MAX : Math.min(Math.ceil(ttlMs), check.TTL_MS_MAX);
}

function expiresTooSoon(ttlMs: number | undefined): boolean {
  return ttlMs !== undefined && ttlMs < check.TTL_MS_MIN;
}
