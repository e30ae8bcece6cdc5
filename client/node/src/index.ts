// The operations of a client. Each checks its arguments, and leaves retries to session.ts.
import type { ChannelInterface } from "@grpc/grpc-js";
import * as check from "./arguments";
import { type Method, type Node, Nodes } from "./nodes";
import { type Answer, Session, type Write } from "./session";
import { settings } from "./settings";
import type * as t from "./types";
import { Cache, fromDetails, unprefixed } from "./wire";

export type * from "./types";
export { HoldfastError, type Outcome, protoDirectory, type Reason } from "./wire";

const ROWS_MAX = 1000;
const BATCH_BYTES = 2 ** 21; // one more row still fits a request
const LOST_PAGES_MAX = 10;
const NONE = Buffer.alloc(0);

function item(key: Buffer, found: { value?: Buffer; revision: string; ttlMs: string }): t.Item {
  return { key, value: found.value ?? NONE, revision: BigInt(found.revision), ttlMs: Number(found.ttlMs) || undefined };
}

/** A call of several requests is not REFUSED once one of them has had an effect. */
const partly = (done: boolean, error: Error) =>
  Promise.reject(done ? Object.assign(error, { outcome: "UNKNOWN" }) : error);

/** Returns at once: each call waits for a node within its own timeout. One client serves a whole process. */
export function connect(...options: [t.ConnectOptions?]): Holdfast {
  return new Holdfast(...options);
}

/** The keys of one namespace. Every failure is a HoldfastError. */
export class Holdfast {
  readonly #namespace: string;
  readonly #session: Session;

  constructor(...options: [t.ConnectOptions?]) {
    const found = settings(options);
    this.#namespace = found.namespace;
    this.#session = new Session(new Nodes(found), found.timeoutMs);
  }

  async get(key: t.Bytes, ...options: [t.ReadOptions?]): Promise<t.Item | undefined> {
    const get = check.last(options, check.READ);
    const answer = await this.#session.read(Cache.Get, { key: this.#key(key), get }, get);
    return answer.item ? item(answer.item.key, answer.item) : undefined;
  }

  /** Returns the new revision. A condition that does not hold is CONDITION_FAILED. */
  async put(key: t.Bytes, value: t.Bytes, ...options: [(t.PutOptions & t.CallOptions)?]): Promise<bigint> {
    const put = { ...check.last(options, { ...check.PUT, ...check.CALL }), value: check.bytes(value, "value") };
    return BigInt((await this.#write(Cache.Put, key, { put }, put)).revision);
  }

  /** Writes if the key has this revision; 0: if it does not exist. */
  async compareAndSet(key: t.Bytes, revision: t.Integer, value: t.Bytes, ...options: [(t.Ttl & t.CallOptions)?]) {
    const call = check.last(options, { ttlMs: check.ttlMs, ...check.CALL });
    return this.put(key, value, { ...call, ifRevision: revision });
  }

  /** Returns whether the key existed. */
  async delete(key: t.Bytes, ...options: [(t.DeleteOptions & t.CallOptions)?]): Promise<boolean> {
    const call = check.last(options, { ...check.DELETE, ...check.CALL });
    return (await this.#write(Cache.Delete, key, { delete: call }, call)).deleted !== "0";
  }

  /** Returns the sum. */
  async increment(key: t.Bytes, ...options: [(t.IncrementOptions & t.CallOptions)?]): Promise<bigint> {
    const call = check.last(options, { ...check.INCREMENT, ...check.CALL });
    return BigInt((await this.#write(Cache.Increment, key, { increment: { by: 1, ...call } }, call)).number);
  }

  /** Gives an existing key a new time to live. */
  async touch(key: t.Bytes, ttlMs: number | "forever", ...options: [t.CallOptions?]): Promise<void> {
    const touch = { ttlMs: ttlMs === "forever" ? 0 : check.ttlMs(ttlMs, "ttlMs") };
    await this.#write(Cache.Touch, key, { touch }, check.last(options, check.CALL));
  }

  /** Runs `then` if all compares hold, else `otherwise`, atomically. All keys must be in one shard. */
  async txn(
    compares: t.Compare[],
    then: t.Step[],
    otherwise: t.Step[] = [],
    ...options: [t.CallOptions?]
  ): Promise<t.TxnResult> {
    const call = check.last(options, check.CALL);
    const [yes, no] = [then, otherwise].map((steps) => check.list(steps, "steps").map(check.step));
    // biome-ignore lint/suspicious/noThenProperty: it is the field's name, and no function
    const txn = { compares: check.list(compares, "compares").map(check.compare), then: yes, otherwise: no };
    const key = (txn.compares[0] ?? yes[0] ?? no[0])?.key ?? NONE;
    const { result } = await this.#write(Cache.Txn, key, { namespace: this.#namespace, txn }, call);
    const { succeeded, results } = result as NonNullable<typeof result>;
    const sum = (at: number) => ((succeeded ? yes : no)[at].increment ? BigInt(results[at].number) : undefined);
    return {
      succeeded,
      results: results.map(({ revision, value }, at) => ({ revision: BigInt(revision), value, sum: sum(at) })),
    };
  }

  /** Reads any number of keys, but not at one moment. Fails if one of them cannot be read. */
  async getMany(keys: readonly t.Bytes[], ...options: [t.ReadOptions?]): Promise<(t.Item | undefined)[]> {
    const get = check.last(options, check.READ);
    const open = check.list(keys, "keys").map((key, at) => ({ key: check.bytes(key, "key"), at }));
    const items = new Array<t.Item | undefined>(open.length).fill(undefined);
    // This ends, because a call fails unless one of its rows succeeds.
    while (open.length) {
      const rows = open.splice(0, ROWS_MAX);
      const request = { namespace: this.#namespace, keys: rows.map(({ key }) => key), get };
      const { results } = await this.#session.read(Cache.GetMany, request, get);
      for (const [row, { key, at }] of rows.entries()) {
        if (results[row].error) open.push({ key, at });
        else if (results[row].value) items[at] = item(key, results[row]);
      }
    }
    return items;
  }

  /** Writes any number of different keys, but not atomically. If only some are stored, the outcome is UNKNOWN. */
  async putMany(entries: Iterable<readonly [t.Bytes, t.Bytes]>, ...options: [(t.Ttl & t.CallOptions)?]): Promise<void> {
    const { ttlMs, ...call } = check.last(options, { ttlMs: check.ttlMs, ...check.CALL });
    if (!entries?.[Symbol.iterator]) check.invalid("entries", "must be a Map or pairs, as from Object.entries");
    const all = Array.from(entries, (pair) => {
      if (check.list(pair, "entry").length !== 2) check.invalid("entry", "must be [key, value]");
      return { key: check.bytes(pair[0], "key"), put: { value: check.bytes(pair[1], "value"), ttlMs } };
    });
    for (let start = 0, end = 0; start < all.length; start = end) {
      for (let size = 0; end < all.length && end - start < ROWS_MAX && size < BATCH_BYTES; end++) {
        size += all[end].key.length + all[end].put.value.length;
      }
      let stored = 0; // a retry begins at the first row that has failed, and each row keeps its sequence
      const attempt = async (node: Node, ms: number, write: Write) => {
        const rows = all.slice(start + stored, end);
        const requestId = { ...write.id, sequence: write.id.sequence + stored };
        const answer = await node.call(Cache.PutMany, { namespace: this.#namespace, rows, requestId }, ms, call);
        write.doubts++; // some rows are stored
        for (const { error } of this.#session.learn(answer).results) {
          if (error) throw fromDetails({ ...error, message: `entry ${start + stored}: ${error.message}` });
          stored++;
        }
        return answer;
      };
      await this.#session
        .write(this.#key(all[start].key), end - start, attempt, call)
        .catch((error) => partly(start > 0, error));
    }
  }

  /** Yields the keys with a prefix. Each page is consistent, but the whole is no snapshot. */
  async *scan(prefix: t.Bytes, ...options: [t.ReadOptions?]): AsyncGenerator<t.Item, void> {
    const read = check.last(options, check.READ);
    const scan = { ...read, range: { prefix: check.bytes(prefix, "prefix") }, limit: ROWS_MAX, from: NONE as Buffer };
    do {
      const { page } = await this.#session.read(Cache.Scan, { namespace: this.#namespace, scan }, read);
      for (const found of page?.items ?? []) yield item(found.key, found);
      scan.from = page?.next ?? NONE;
    } while (scan.from.length);
  }

  /** Deletes page by page, not atomically. */
  async deletePrefix(prefix: t.Bytes, ...options: [t.CallOptions?]): Promise<t.Deleted> {
    const call = check.last(options, check.CALL);
    const range = { prefix: check.bytes(prefix, "prefix"), places: { start: NONE as Buffer } };
    if (!range.prefix.length) check.invalid("prefix", "is empty, which would delete all keys");
    const request = { key: { namespace: this.#namespace }, delete: { range, paged: true } };
    for (let count = 0, lost = 0, isExact = true; ; ) {
      const page = await this.#write(Cache.Delete, prefix, request, call).catch((error) =>
        error.reason === "SEQUENCE_REUSED" && lost++ < LOST_PAGES_MAX
          ? undefined
          : partly(count > 0 || !isExact, error),
      );
      if (!page || page.uncounted) isExact = false;
      if (!page) continue; // its shards have changed between two attempts
      count += Number(page.deleted);
      if (!page.more) return { count, isExact };
      if (page.next.length) range.places.start = page.next;
    }
  }

  /** Yields the existing keys and then each change once, also when nodes fail. `close` ends the loop. */
  async *watch(
    keys: { prefix: t.Bytes } | { key: t.Bytes },
    ...options: [t.WatchOptions?]
  ): AsyncGenerator<t.WatchEvent, void> {
    const { prefix, key } = check.options(keys, { prefix: check.bytes, key: check.bytes });
    const { snapshot = true, ...call } = check.last(options, { snapshot: check.flag, ...check.CALL });
    if (!prefix === !key) check.invalid("watch", "needs either { prefix } or { key }");
    const request = { namespace: this.#namespace, prefix: key ?? prefix, exact: !prefix, orSnapshot: snapshot };
    let isCaughtUp = false;
    for await (const { startOver, events, caughtUp } of this.#session.watch(request, call)) {
      const changes: t.WatchEvent[] = startOver ? [{ kind: "START_OVER" }] : [];
      for (const { kind, key, value, revision } of events) {
        changes.push({ kind: unprefixed(kind), key, value, revision: BigInt(revision) });
      }
      if (caughtUp && (startOver || !isCaughtUp)) changes.push({ kind: "CAUGHT_UP" });
      isCaughtUp = caughtUp || (isCaughtUp && !startOver);
      for (const change of changes) {
        if (this.#session.isOver(call)) return;
        yield change;
      }
    }
  }

  /** What this client has read and written, for a client in any language. */
  exportToken(): Buffer {
    return this.#session.token.export();
  }

  /** SESSION reads now see what the token's client has seen. Another cluster's fails here, or in the next read. */
  importToken(token: Uint8Array): void {
    this.#session.token.import(check.bytes(token, "token"));
  }

  /** The `channelOverride` for stubs of other services. It has TLS and the API token, and repeats no call. */
  async channel(): Promise<ChannelInterface> {
    const { nodes } = this.#session;
    await this.#session.retry(async () => {}, {});
    const get = (_: unknown, name: keyof ChannelInterface) => {
      const channel = (nodes.pick() ?? nodes.all[0]).stub.getChannel();
      return name === "close" ? () => {} : channel[name]?.bind(channel);
    };
    return new Proxy({}, { get }) as ChannelInterface;
  }

  /** Ends watches and retries. An idle client does not keep the process alive even without this. */
  close(): void {
    this.#session.close();
  }

  #key(key: t.Bytes) {
    return { namespace: this.#namespace, key: check.bytes(key, "key") };
  }

  #write<In, Out extends Answer>(method: Method<In, Out>, name: t.Bytes, request: NoInfer<In>, call: t.CallOptions) {
    const key = this.#key(name);
    const attempt = (node: Node, ms: number, { id }: Write) =>
      node.call(method, { key, requestId: id, ...request }, ms, call);
    return this.#session.write(key, 1, attempt, call);
  }
}
