// Tells a loader's null from its undefined. Both are stored as the marker of absence, which all languages and releases
// share, and a second key notes that it was null. See docs/internals/formats.md#cached-values.
import { createHash } from "node:crypto";
import { TTL_MS_MAX } from "../arguments";
import * as keys from "../operations/keys";
import type { Binary } from "../wire/protobuf";
import { ABSENT } from "./markers";
import { type Lookup, PREFIX_BYTES_MAX, type Scope } from "./scope";

const KNOWN_MAX = 10_000;
/** A note is written before its marker and read after it, so it must live longer. */
const NOTE_SLACK_MS = 10_000;

export type Absence = null | undefined;

export class Absences {
  /** Spares further hits on a marker the second read. */
  private readonly known = new Map<Binary, { revision: bigint; value: Absence }>();

  constructor(private readonly scope: Scope) {}

  /** Call it before the marker is stored. Returns whether it has succeeded. */
  async note(key: Binary, absence: Absence, ttlMs: number): Promise<boolean> {
    const { cluster } = this.scope;
    const noteKey = this.noteKeyOf(key);
    const write =
      absence === null
        ? keys.put(noteKey, ABSENT, { ttlMs: Math.min(ttlMs + NOTE_SLACK_MS, TTL_MS_MAX), cached: true })
        : keys.remove(noteKey, {});
    try {
      await cluster.outages.guard(noteKey, "write", (signal) => cluster.submit(write, { signal }));
      return true;
    } catch {
      return false;
    }
  }

  /** Returns what the marker with this revision stands for, if it has been read before. */
  recall(key: Binary, revision: bigint): { value: Absence } | undefined {
    const known = this.known.get(key);
    return known?.revision === revision ? known : undefined;
  }

  /** The same, but asks the cluster. Returns undefined if that bypasses the lookup. */
  async read(lookup: Lookup, revision: bigint): Promise<{ value: Absence } | undefined> {
    const { scope } = this;
    const ofNote = { ...lookup, key: this.noteKeyOf(lookup.key) };
    const note = await scope.ask(ofNote, (options) => scope.cluster.submit(keys.get(ofNote.key, {}), options));
    lookup.isBypassed = ofNote.isBypassed;
    if (!note) return undefined;
    const known = { revision, value: note.revision ? null : undefined };
    if (this.known.size >= KNOWN_MAX) this.known.clear();
    this.known.set(lookup.key, known);
    return known;
  }

  private noteKeyOf(key: Binary): Binary {
    const digest = createHash("sha256").update(key, "latin1").digest("hex");
    return `${this.scope.prefix.slice(0, PREFIX_BYTES_MAX)}\0null:${digest.slice(0, 32)}`;
  }
}
