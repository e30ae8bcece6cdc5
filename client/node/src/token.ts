// What a session has seen. Entries are ordered, do not overlap, and have the greatest (group, index) of their range.
import type { Token__Output as Message } from "./generated/holdfast/v1/Token";
import type { TokenEntry__Output as Entry } from "./generated/holdfast/v1/TokenEntry";
import { HoldfastError, TokenMessage } from "./wire";

const ENTRIES_MAX = 1024;
const empty = (): Message => ({ clusterId: "", incarnation: "0", entries: [] });
const before = (a: Buffer, b: Buffer) => a.compare(b) < 0;
const isLater = (a: Entry, b: Entry) =>
  a.group === b.group ? BigInt(a.index) > BigInt(b.index) : BigInt(a.group) > BigInt(b.group);

export class Token {
  /** Without entries, as after an overflow, it makes a SESSION read linearizable. */
  private message = empty();
  private isFull = false;
  /** Whether a node has named the cluster, and not only an imported token. */
  private isConfirmed = false;
  private isRefuted = false;

  /** Fails once if an imported token has turned out to be of another cluster. */
  forRead(): Message {
    if (!this.isRefuted) return this.message;
    this.isRefuted = false;
    throw new HoldfastError("BAD_TOKEN", "importToken got a token of another cluster, which is now dropped");
  }

  /** Drops a token that a node has refused, but not what was seen of a new cluster meanwhile. */
  forget(sent?: Message) {
    if (sent === this.message) [this.message, this.isFull, this.isConfirmed] = [empty(), false, false];
  }

  learn(seen: Message) {
    if (this.isForeign(seen)) {
      this.isRefuted ||= !this.isConfirmed; // otherwise the cluster was created again
      this.forget(this.message);
    }
    this.isConfirmed ||= seen.clusterId !== "";
    this.add(seen);
  }

  private add(seen: Message) {
    this.message.clusterId ||= seen.clusterId;
    if (seen.incarnation !== "0") this.message.incarnation = seen.incarnation;
    for (const entry of seen.entries) if (!this.isFull) this.raise(entry);
  }

  export(): Buffer {
    if (this.isFull) throw new HoldfastError("BAD_TOKEN", `the session has over ${ENTRIES_MAX} ranges: connect again`);
    return Buffer.from(TokenMessage.serialize(this.message.clusterId ? this.message : {}));
  }

  import(bytes: Buffer) {
    try {
      const seen = TokenMessage.deserialize(bytes);
      const isDamaged = seen.entries.some(({ start, end, group }) => !before(start, end) || group === "0");
      if (isDamaged || (bytes.length && !seen.clusterId)) throw new Error("it is damaged");
      if (this.isForeign(seen)) throw new Error(`it is of cluster ${seen.clusterId}, incarnation ${seen.incarnation}`);
      this.add(seen);
    } catch (error) {
      throw new HoldfastError("BAD_TOKEN", `this is no session token of this cluster: ${(error as Error).message}`);
    }
  }

  private isForeign({ clusterId, incarnation }: Message) {
    const differ = (a: string, b: string, unknown: string) => a !== b && a !== unknown && b !== unknown;
    return differ(clusterId, this.message.clusterId, "") || differ(incarnation, this.message.incarnation, "0");
  }

  private raise(seen: Entry) {
    const same = this.message.entries.find(({ group }) => group === seen.group);
    if (same?.start.equals(seen.start) && same.end.equals(seen.end)) {
      if (isLater(seen, same)) same.index = seen.index;
      return;
    }
    let [start, end] = [Buffer.from(seen.start), Buffer.from(seen.end)] as Buffer[]; // views would keep the whole answer
    const pieces = this.message.entries.flatMap((known) => {
      if (!before(known.start, end) || !before(seen.start, known.end)) return known;
      if (!isLater(known, seen))
        return [
          { ...known, end: seen.start },
          { ...known, start: end },
        ];
      const gap = { ...seen, start, end: known.start };
      start = known.end;
      return [gap, known];
    });
    const entries = [...pieces, { ...seen, start, end }].filter((piece) => before(piece.start, piece.end));
    this.isFull = entries.length > ENTRIES_MAX;
    this.message.entries = this.isFull ? [] : entries.sort((a, b) => a.start.compare(b.start));
  }
}
