// What a client knows of its cluster, and the identities that make its writes take effect once.
import { randomBytes } from "node:crypto";
import { performance } from "node:perf_hooks";
import type { Origin, Token } from "../wire/messages";
import type { Binary } from "../wire/protobuf";
import type { Range } from "./positions";
import { ShardMap } from "./shard-map";
import { Tokens } from "./tokens";

export class Session {
  readonly id = randomBytes(16);
  readonly map: ShardMap;
  readonly tokens: Tokens;
  /** Rises with each cluster that it joins. */
  generation = 0;
  /** All positions of the namespace. */
  private readonly everything: Range;
  private nextSequence = 1;
  private lowestOpen = 1;
  private readonly openWrites = new Set<number>();
  /** By group: its clock minus performance.now(). */
  private readonly clockOffsets = new Map<number, number>();
  /** For groups that have sent no stamp. It begins as a guess, which nodes correct if it is far off. */
  private latestClockOffset = Date.now() - performance.now();

  constructor(readonly namespace: string) {
    const name = Buffer.from(namespace).toString("latin1");
    this.everything = { start: `${name}\x00`, end: `${name}\x01` };
    this.map = new ShardMap(namespace);
    this.tokens = new Tokens(this.everything);
  }

  /** Begins with a cluster, or with a new incarnation of it. */
  join(origin: Origin): void {
    this.generation++;
    this.map.clear();
    this.clockOffsets.clear();
    this.tokens.confirmOrigin(origin);
  }

  /** A sequence for an attempt that is never retried under it. */
  readSequence(): number {
    return this.nextSequence++;
  }

  /** A sequence whose result the nodes keep until `endWrite`. */
  beginWrite(): number {
    this.openWrites.add(this.nextSequence);
    return this.nextSequence++;
  }

  endWrite(sequence: number): void {
    this.openWrites.delete(sequence);
  }

  /** The lowest sequence of a write that may still be retried. */
  answeredBelow(): number {
    if (!this.openWrites.size) this.lowestOpen = this.nextSequence;
    while (this.lowestOpen < this.nextSequence && !this.openWrites.has(this.lowestOpen)) this.lowestOpen++;
    return this.lowestOpen;
  }

  /** group: 0 if it is not known. stampMs: 0 if the node has sent none. */
  setClock(group: number, stampMs: number, now: number): void {
    if (!stampMs) return;
    this.latestClockOffset = stampMs - now;
    if (group) this.clockOffsets.set(group, this.latestClockOffset);
  }

  /** What the group's clock shows at this value of performance.now(). */
  groupTime(group: number, localTime: number): number {
    return localTime + (this.clockOffsets.get(group) ?? this.latestClockOffset);
  }

  /** A range that has the key's position. Without a key: all keys. */
  rangeOf(key: Binary | undefined): Range {
    if (key === undefined || !this.knowsPlaces()) return this.everything;
    const position = this.everything.start + this.map.placeOf(key);
    return { start: position, end: `${position}\x00` };
  }

  /** Notes that the caller is about to learn something of a key, or of any key. */
  see(key: Binary | undefined, token: Token | undefined): void {
    if (token) {
      // A watch may have buffered it before the cluster was created again.
      if (!this.tokens.isOfAnotherCluster(token)) for (const entry of token.entries) this.tokens.see(entry);
      return;
    }
    // Whole shards, so that the number of ranges stays small.
    const shard = key !== undefined && this.knowsPlaces() ? this.map.locate(key) : undefined;
    const { start, end } = this.everything;
    this.tokens.seeWithoutToken({ start: start + (shard?.start ?? ""), end: shard?.end ? start + shard.end : end });
  }

  /** A group that is newer than the map may be of a namespace that was created again, with other hashing. */
  private knowsPlaces(): boolean {
    return this.map.highestGroup > 0 && this.map.highestGroup >= this.tokens.highestGroup;
  }
}
