// Deletes a key if it holds a marker. The read and the delete are one operation, so that it keeps its key's turn.
import { isMarker } from "../caching/markers";
import type { Framed, Operation } from "../pipeline/call";
import type { Result } from "../wire/frames";
import type { Binary } from "../wire/protobuf";
import * as keys from "./keys";

export class DeleteMarker implements Operation<Result> {
  readonly name = "delete";
  readonly isRead = false;
  readonly level = "LINEARIZABLE";
  readonly orderedKeys: readonly Binary[];
  readonly sizeBytes: number;
  private step: Operation<Result>;

  constructor(readonly key: Binary) {
    this.step = keys.get(key, {});
    this.orderedKeys = [key];
    this.sizeBytes = this.step.sizeBytes;
  }

  get isWrite(): boolean {
    return this.step.isWrite;
  }

  get hasRequestId(): boolean {
    return this.step.hasRequestId;
  }

  get framed(): Framed<Result> {
    const step = this.step.framed as Framed;
    return {
      kind: step.kind,
      framedKey: this.key,
      runKind: undefined,
      body: (level, waitedMs) => step.body(level, waitedMs),
      valueFrom: (result) => this.advance(result),
    };
  }

  /** Returns undefined if the delete must follow. */
  private advance(result: Result): Result | undefined {
    if (!isMarker(result.value)) return result;
    this.step = keys.remove(this.key, { ifRevision: result.revision });
    return undefined;
  }
}
