// A map from ranges of positions to the greatest (group, index) that is known of each.
import type { Binary } from "../wire/protobuf";

/** The positions from `start` up to, but without, `end`. A position is the namespace, a zero byte and a place. */
export interface Range {
  readonly start: Binary;
  readonly end: Binary;
}

export interface Entry extends Range {
  readonly group: number;
  readonly index: number;
}

/** Group ids only grow over the life of a key, so a later group includes everything of an earlier one. */
function isLater(one: Entry, other: Entry): boolean {
  return one.group === other.group ? one.index > other.index : one.group > other.group;
}

function isEmpty({ start, end }: Range): boolean {
  return start >= end;
}

export function intersection(one: Range, other: Range): Range {
  const [, start] = [one.start, other.start].sort();
  const [end] = [one.end, other.end].sort();
  return { start, end };
}

export class Positions {
  /** Ordered, and without overlaps. */
  entries: Entry[] = [];

  get size(): number {
    return this.entries.length;
  }

  overlapping(range: Range): Entry[] {
    const first = this.firstEndingAfter(range.start);
    let last = first;
    while (last < this.entries.length && this.entries[last].start < range.end) last++;
    return this.entries.slice(first, last);
  }

  /** Whether `raise` would change nothing. */
  includes(entry: Entry): boolean {
    let coveredUpTo = entry.start;
    for (const known of this.overlapping(entry)) {
      if (known.start > coveredUpTo || isLater(entry, known)) return false;
      coveredUpTo = known.end;
    }
    return coveredUpTo >= entry.end;
  }

  /** Raises each position of the entry's range to the entry, unless it has a later one. */
  raise(entry: Entry): void {
    const first = this.firstEndingAfter(entry.start);
    const same = this.entries[first];
    if (same?.start === entry.start && same.end === entry.end) {
      if (isLater(entry, same)) this.entries[first] = entry;
      return;
    }
    const overlapping = this.overlapping(entry);
    const pieces: Entry[] = [];
    let start = entry.start; // of the part of the entry that has no piece yet
    for (const known of overlapping) {
      if (isLater(known, entry)) {
        pieces.push({ ...entry, start, end: known.start }, known);
        start = known.end;
      } else {
        pieces.push({ ...known, end: entry.start }, { ...known, start: entry.end });
      }
    }
    pieces.push({ ...entry, start });
    const kept = pieces.filter((piece) => !isEmpty(piece)).sort((one, other) => (one.start < other.start ? -1 : 1));
    this.entries.splice(first, overlapping.length, ...kept);
  }

  remove(range: Range): void {
    const overlapping = this.overlapping(range);
    const outside = overlapping.flatMap((known) => [
      { ...known, end: range.start },
      { ...known, start: range.end },
    ]);
    const kept = outside.filter((piece) => !isEmpty(piece));
    this.entries.splice(this.firstEndingAfter(range.start), overlapping.length, ...kept);
  }

  clear(): void {
    this.entries = [];
  }

  private firstEndingAfter(position: Binary): number {
    let low = 0;
    let high = this.entries.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.entries[middle].end > position) high = middle;
      else low = middle + 1;
    }
    return low;
  }
}
