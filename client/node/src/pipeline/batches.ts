// Runs the operations of `getMany` and `putMany` window by window, each with a timeout of its own.
//
// All keys of a batch keep their place in the order of calls by one rule: before an operation is submitted, so are the
// parts of earlier batches that wait at its keys. So no call waits for the other keys of a batch.
import type { HoldfastError } from "../errors";
import type { CallOptions } from "../types";
import type { Result } from "../wire/frames";
import type { Binary } from "../wire/protobuf";
import { mayPass } from "./attempts";
import { overloadError, QUEUE_FULL, WAITING_BYTES_MAX } from "./backpressure";
import type { Operation } from "./call";
import { Fifo } from "./fifo";

const WINDOW_KEYS = 1000;
const WINDOW_BYTES = 2 ** 21;

/** The parts of open batches at one key. */
class Line {
  readonly waiting = new Fifo<Part>();
  parts = 0;
  /** How many writes of the key have been submitted. */
  writes = 0;
}

/** One operation of a batch. */
class Part {
  /** Undefined until it is submitted or dropped. Never rejected. */
  ended: Promise<void> | undefined = undefined;
  result: Result | undefined = undefined;
  error: HoldfastError | undefined = undefined;
  writesBefore = 0;

  constructor(
    readonly operation: Operation<Result>,
    readonly options: CallOptions,
    readonly line: Line,
  ) {}

  /** Large values may need more than one timeout, but a read must not be retried behind a later write. */
  get mayBeRepeated(): boolean {
    const isOvertaken = this.line.writes !== this.writesBefore;
    return this.operation.isRead && !isOvertaken && this.error !== undefined && mayPass(this.error.reason);
  }

  get mayHaveHadEffect(): boolean {
    return this.operation.isWrite && (this.result !== undefined || this.error?.outcome === "UNKNOWN");
  }
}

export class Batches {
  private readonly lines = new Map<Binary, Line>();
  /** Of the open batches. One more may be open beyond the limit, so that a batch of any size works. */
  private sizeBytes = 0;
  private hasExcess = false;

  constructor(private readonly submit: (operation: Operation<Result>, options: CallOptions) => Promise<Result>) {}

  /** To be called before any other operation is submitted. */
  makeWayFor(operation: Operation): void {
    if (!this.lines.size) return;
    for (const key of operation.orderedKeys) {
      const line = this.lines.get(key);
      if (!line) continue;
      while (line.waiting.size) this.startNext(line);
      if (!operation.isRead) line.writes++;
    }
  }

  /** Each operation has one key. If one fails, the outcome of the error covers all. */
  async run(operations: Operation<Result>[], options: CallOptions): Promise<Result[]> {
    const sizeBytes = operations.reduce((sum, operation) => sum + operation.sizeBytes, 0);
    const isExcess = this.sizeBytes + sizeBytes > WAITING_BYTES_MAX;
    if (isExcess && this.hasExcess) throw overloadError(QUEUE_FULL);
    if (isExcess) this.hasExcess = true;
    else this.sizeBytes += sizeBytes;
    const parts = operations.map((operation) => this.enqueue(operation, options));
    const failed = await this.runWindows(parts);
    for (const part of parts) this.release(part);
    if (isExcess) this.hasExcess = false;
    else this.sizeBytes -= sizeBytes;
    if (!failed) return parts.map(({ result }) => result as Result);

    await Promise.all(parts.map(({ ended }) => ended)); // later calls may have started some ahead of their window
    const error = failed.error as HoldfastError;
    error.message = error.message.replace(": ", `: entry ${parts.indexOf(failed)}: `);
    if (parts.some((part) => part.mayHaveHadEffect)) error.outcome = "UNKNOWN";
    throw error;
  }

  /** Returns the part that has failed, if any. This ends, because a window without a success is a failure. */
  private async runWindows(parts: Part[]): Promise<Part | undefined> {
    let window: Part[] = [];
    let next = 0;
    while (window.length || next < parts.length) {
      let sizeBytes = 0;
      while (next < parts.length && window.length < WINDOW_KEYS && sizeBytes < WINDOW_BYTES) {
        const part = parts[next++];
        while (!part.ended) this.startNext(part.line);
        window.push(part);
        sizeBytes += part.operation.sizeBytes;
      }
      await Promise.all(window.map(({ ended }) => ended));
      const hasProgress = window.some(({ result }) => result);
      window = window.filter(({ error }) => error);
      const failed = window.find((part) => !hasProgress || !part.mayBeRepeated);
      if (failed) return failed;
      for (const part of window) this.start(part);
    }
    return undefined;
  }

  private enqueue(operation: Operation<Result>, options: CallOptions): Part {
    const [key] = operation.orderedKeys; // none for a read that promises no order
    const line = this.lines.get(key) ?? new Line();
    if (key !== undefined) this.lines.set(key, line);
    const part = new Part(operation, options, line);
    line.waiting.push(part);
    line.parts++;
    return part;
  }

  private startNext(line: Line): void {
    const part = line.waiting.shift() as Part;
    if (!part.ended) this.start(part);
  }

  private start(part: Part): void {
    const { operation, line } = part;
    part.error = undefined;
    part.writesBefore = line.writes;
    if (!operation.isRead) line.writes++;
    part.ended = this.submit(operation, part.options).then(
      (result) => {
        part.result = result;
      },
      (error) => {
        part.error = error;
      },
    );
  }

  /** Its batch is over. If it was not submitted, it never is. */
  private release(part: Part): void {
    part.ended ??= Promise.resolve();
    if (--part.line.parts === 0) this.lines.delete(part.operation.orderedKeys[0]);
  }
}
