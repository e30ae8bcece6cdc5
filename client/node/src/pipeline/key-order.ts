// Lets the calls of each key take effect in the order in which they were made.
//
// Consecutive reads run together, and so do consecutive writes of one `runKind`, as one run. Everything else waits
// until the calls before it have ended. All queues are in the order of the calls, so transactions cannot wait for each
// other in a cycle.
import type { Binary } from "../wire/protobuf";
import { type Call, FRAME_BYTES_MAX, FRAME_OPERATIONS_MAX, KeyQueue, Run, type RunKind } from "./call";

const BUSY_KEY_CALLS = 64;

function isRead({ operation }: Call): boolean {
  return operation.isRead;
}

function runKindOf({ operation }: Call): RunKind | undefined {
  return operation.framed?.runKind;
}

export class KeyOrder {
  private readonly queues = new Map<Binary, KeyQueue>();
  private due: KeyQueue[] = [];
  private started: Run[] = [];

  /** Whether many calls wait at one of these keys. */
  isBusy(keys: readonly Binary[]): boolean {
    return keys.some((key) => (this.queues.get(key)?.waiting.size ?? 0) >= BUSY_KEY_CALLS);
  }

  add(call: Call): void {
    const keys = call.operation.orderedKeys;
    if (!keys.length) this.started.push(new Run([call]));
    for (const key of keys) {
      let queue = this.queues.get(key);
      if (!queue) {
        queue = new KeyQueue(key);
        this.queues.set(key, queue);
      }
      queue.waiting.push(call);
      this.markDue(queue);
    }
  }

  /** The call is done. Where it still waits, it is skipped. */
  release(call: Call): void {
    for (const queue of call.turns) {
      queue.running--;
      this.markDue(queue);
    }
  }

  /** The runs whose turn has come. Asking late lets more writes share a run. */
  takeRuns(): Run[] {
    for (const queue of this.due) this.advance(queue);
    const runs = this.started;
    this.due = [];
    this.started = [];
    return runs;
  }

  private markDue(queue: KeyQueue): void {
    if (queue.isDue) return;
    queue.isDue = true;
    this.due.push(queue);
  }

  private advance(queue: KeyQueue): void {
    queue.isDue = false;
    for (let call = this.next(queue); call; call = this.next(queue)) {
      if (queue.running && !(queue.isReading && isRead(call))) break;
      queue.isReading = isRead(call);
      const runKind = runKindOf(call);
      if (runKind) {
        this.started.push(this.takeWrites(queue, runKind));
      } else {
        this.giveTurn(queue, call);
        if (call.turns.length === call.operation.orderedKeys.length) this.started.push(new Run([call]));
      }
    }
    if (!queue.running) this.queues.delete(queue.key);
  }

  private takeWrites(queue: KeyQueue, runKind: RunKind): Run {
    const calls: Call[] = [];
    let sizeBytes = 0;
    for (let call = this.next(queue); call && runKindOf(call) === runKind; call = this.next(queue)) {
      sizeBytes += call.operation.sizeBytes;
      if (calls.length === FRAME_OPERATIONS_MAX || (calls.length && sizeBytes > FRAME_BYTES_MAX)) break;
      this.giveTurn(queue, call);
      calls.push(call);
    }
    return new Run(calls);
  }

  private next({ waiting }: KeyQueue): Call | undefined {
    while (waiting.peek()?.isDone) waiting.shift();
    return waiting.peek();
  }

  private giveTurn(queue: KeyQueue, call: Call): void {
    queue.waiting.shift();
    queue.running++;
    call.turns.push(queue);
  }
}
