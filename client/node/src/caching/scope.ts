// The checked options of one cache, and what its reads, loads and writes have in common.
import { createHash } from "node:crypto";
import { performance } from "node:perf_hooks";
import * as check from "../arguments";
import type { Cluster } from "../cluster";
import * as exact from "../exact-json";
import type { KeyValue__Output } from "../generated/holdfast/v1/KeyValue";
import { loggedKey } from "../logging";
import * as keys from "../operations/keys";
import { scanPage } from "../operations/ranges";
import { Pages, type SubmitOptions } from "../pipeline/call";
import type { CacheResult } from "../telemetry";
import type { Codec, Loader } from "../types";
import { type Binary, NO_BYTES, toBuffer } from "../wire/protobuf";

const WARN_EVERY_MS = 60_000;
/** The start of a long key that is stored unchanged. A byte that UTF-8 lacks and a hash follow it. */
export const PREFIX_BYTES_MAX = check.KEY_BYTES_MAX - 65;
const JSON_CODEC: Codec<unknown> = {
  encode: (value) => exact.stringify(value),
  decode: (data) => exact.parse(data.toString()),
};
const OPTIONS = {
  prefix: check.text,
  ttlMs: check.ttlMs,
  jitter: check.share,
  absentTtlMs: (value: unknown, name: string) => (value === 0 ? 0 : check.ttlMs(value, name)),
  maxStalenessMs: check.READ.boundMs,
  writeBehind: check.flag,
  maxBypassLoads: check.atLeast(1),
  codec: check.withMethods<Codec<unknown>>("encode", "decode"),
  isValid: (value: unknown, name: string) => {
    check.callable(value, name);
    return value as (value: unknown) => unknown;
  },
};

function refuseBuffer(part: unknown, original: unknown): unknown {
  if (Buffer.isBuffer(original))
    throw new exact.InexactError("it contains a Buffer: convert that to text, or pass a codec");
  return part;
}

/** One read through a cache. */
export interface Lookup {
  readonly key: Binary;
  readonly began: number;
  result: CacheResult;
  isBypassed: boolean;
  /** How many loads of others it has met. */
  awaited: number;
}

/** What one call of get-or-load asks for. */
export interface Wanted {
  readonly loader: Loader<unknown>;
  readonly codec: Codec<unknown>;
  /** Replaces the cache's TTL, without jitter. */
  readonly ttlMs?: number;
  /** What stands for a missing row, if the usual marker could be that of another caller's key. */
  readonly absent?: Buffer;
  /** Another key of this cache is stored in the same place, so no load may be shared. */
  readonly isAlias?: boolean;
}

export class Scope {
  readonly options: check.Checked<typeof OPTIONS>;
  /** The prefix as text. */
  readonly label: string;
  readonly prefix: Binary;
  readonly ttlMs: number;
  readonly codec: Codec<unknown>;
  private warnedAt = -Infinity;
  private readonly warnedTopics = new Set<string>();

  constructor(
    readonly cluster: Cluster,
    given: unknown,
  ) {
    this.options = check.options(given, OPTIONS);
    this.label = check.text(this.options.prefix, "prefix");
    this.prefix = check.key(this.label, "prefix");
    this.ttlMs = check.ttlMs(this.options.ttlMs, "ttlMs");
    this.codec = this.options.codec ?? JSON_CODEC;
    if (this.options.maxStalenessMs && !cluster.near?.watchOf(this.prefix)) {
      check.invalid("maxStalenessMs", `needs a near cache: add "${this.label}" to nearCache.prefixes of the client`);
    }
  }

  /** Returns the whole key, as it is stored. See docs/internals/formats.md#cached-values. */
  keyOf(name: unknown): Binary {
    const key = Buffer.from(check.anyText(this.label + check.cacheKey(name), "key"));
    if (key.length <= check.KEY_BYTES_MAX) return key.toString("latin1");
    if (this.prefix.length > PREFIX_BYTES_MAX) {
      check.invalid(
        "prefix",
        `has ${this.prefix.length} bytes, but may have only ${PREFIX_BYTES_MAX} before a long key`,
      );
    }
    return `${key.toString("latin1", 0, PREFIX_BYTES_MAX)}\xff${createHash("sha256").update(key).digest("hex")}`;
  }

  /** The key of a write-behind write is never shortened, because the job could not find its row. */
  rowKeyOf(name: unknown): Binary {
    return check.key(this.label + check.cacheKey(name));
  }

  /** A row goes to the database, so it is plain JSON. Only white space tells a hit where it has dates. */
  encodeRow(value: unknown): Buffer {
    if (this.options.codec) return Buffer.from(this.codec.encode(value));
    return Buffer.from(exact.withMarks(check.json(value, "value", refuseBuffer), value));
  }

  /** Throws if the value counts as missing. The codec gets a copy, because its value may refer to the bytes. */
  decode(codec: Codec<unknown>, data: Buffer): unknown {
    return this.checked(codec.decode(Buffer.from(data)));
  }

  checked<Value>(value: Value): Value {
    const { isValid } = this.options;
    if (isValid && value !== undefined && !isValid(value)) throw new exact.InexactError("isValid rejects it");
    return value;
  }

  /** Returns undefined, and warns once, unless a hit could return what the loader has returned. */
  encodeLoaded(key: Binary, codec: Codec<unknown>, value: unknown): Buffer | undefined {
    try {
      const data = Buffer.from(codec.encode(value));
      this.decode(codec, data);
      return data;
    } catch (error) {
      // The message of another error could quote the value.
      const why = error instanceof exact.InexactError ? error.message : `its codec throws ${(error as Error)?.name}`;
      const remedy = "return plain objects, arrays, dates, buffers and bigints, or give client.cache a codec";
      this.warnOnce("value", `the value of ${loggedKey(key, this.label)} is not cached (${why}): ${remedy}`);
      return undefined;
    }
  }

  hasWriteBehind(key: Binary): boolean {
    return this.options.writeBehind || this.cluster.stored.covers(key);
  }

  /** Makes a call for a lookup, or marks it as bypassed and returns undefined. Write-behind is never bypassed. */
  async ask<Value>(lookup: Lookup, call: (options: SubmitOptions) => Promise<Value>): Promise<Value | undefined> {
    const { outages, invalidations } = this.cluster;
    const { key } = lookup;
    if (!lookup.isBypassed && !invalidations.covers(key) && !this.hasWriteBehind(key)) {
      try {
        const answer = await outages.guard(key, "read", (signal) => call({ signal }));
        if (!invalidations.covers(key)) return answer; // The call may have waited behind a write that then failed.
      } catch (error) {
        if (!outages.isOutage(error)) throw error;
        this.warn(`reads bypass the cluster: ${(error as Error).message}`);
      }
    }
    lookup.isBypassed = !this.hasWriteBehind(key);
    if (lookup.isBypassed) return undefined;
    if (invalidations.covers(key)) await this.cluster.submit(keys.remove(key, {}), {});
    return call({});
  }

  /** Yields all that is stored under a prefix, including markers. */
  async *pages(prefix: Binary): AsyncGenerator<KeyValue__Output[], void> {
    const pages = new Pages();
    let from = NO_BYTES;
    do {
      const page = await this.cluster.submit(scanPage(toBuffer(prefix), from, {}, pages), {});
      yield page.items;
      from = page.next;
    } while (from.length);
  }

  warnOnce(topic: string, message: string): void {
    if (!this.warnedTopics.has(topic)) this.cluster.settings.log("warn", `in the cache "${this.label}", ${message}`);
    this.warnedTopics.add(topic);
  }

  /** Logs at most once a minute. */
  warn(message: string): void {
    if (performance.now() - this.warnedAt < WARN_EVERY_MS) return;
    this.warnedAt = performance.now();
    this.cluster.settings.log("warn", `in the cache "${this.label}", ${message}`);
  }
}
