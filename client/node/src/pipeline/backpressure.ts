// Refuses a call immediately if it would only wait until its deadline, or take too much memory.
import { getHeapStatistics } from "node:v8";
import { type Failure, type HoldfastError, refusal, toError } from "../errors";

/** Buffers are outside the heap, but its limit follows the machine's memory, and `--max-old-space-size` sets it. */
export const WAITING_BYTES_MAX = getHeapStatistics().heap_size_limit / 4;
export const QUEUE_FULL = refusal(
  "BUSY",
  `the calls that wait may hold only ${Math.round(WAITING_BYTES_MAX / 2 ** 20)} MiB: await some before you make more`,
);

const ALWAYS_ADMITTED = 4096;
const WAITING_MAX = 250_000;
/** With fewer calls, the rate would show what the program asks for, and not what the cluster can do. */
const BACKLOG_MIN = 1024;
const SAMPLE_MS = 100;
const SAMPLE_WEIGHT = 0.2;
const FORGET_AFTER_MS = 1000;

/** Without a stack trace, which would cost an overloaded process more than the call that it refuses. */
export function overloadError(failure: Failure): HoldfastError {
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", 0);
  const error = toError(failure);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  return error;
}

export class Backpressure {
  /** Answers in a millisecond. Undefined: there has been no backlog lately. */
  private rate: number | undefined;
  private answers = 0;
  private sampleBegan: number | undefined;
  private backlogSeenAt = -Infinity;

  admits(waiting: number, timeoutMs: number, now: number): boolean {
    if (waiting < ALWAYS_ADMITTED) {
      this.forgetIfCalm(waiting, now);
      return true;
    }
    return waiting < WAITING_MAX && (this.rate === undefined || waiting <= (this.rate * timeoutMs) / 2);
  }

  noteAnswer(): void {
    this.answers++;
  }

  measure(waiting: number, now: number): void {
    if (waiting < BACKLOG_MIN) {
      this.sampleBegan = undefined;
      this.answers = 0;
      return;
    }
    this.backlogSeenAt = now;
    if (this.sampleBegan === undefined) {
      // The time before the first answer is that of connecting.
      if (this.answers) this.beginSample(now);
    } else if (now - this.sampleBegan >= SAMPLE_MS) {
      const sample = this.answers / (now - this.sampleBegan);
      this.rate = this.rate === undefined ? sample : this.rate + SAMPLE_WEIGHT * (sample - this.rate);
      this.beginSample(now);
    }
  }

  private forgetIfCalm(waiting: number, now: number): void {
    if (waiting < BACKLOG_MIN && now - this.backlogSeenAt > FORGET_AFTER_MS) this.rate = undefined;
  }

  private beginSample(now: number): void {
    this.sampleBegan = now;
    this.answers = 0;
  }
}
