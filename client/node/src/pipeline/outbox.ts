// The runs that wait for one stream, and the frames that it has not answered. See docs/internals/clients.md.
//
// No timer collects calls: whatever waits when a frame may leave goes into it. Each shard has a lane of its own, so
// that a stuck one holds up no other.
import { type Call, FRAME_BYTES_MAX, FRAME_OPERATIONS_MAX, type Run } from "./call";
import { Fifo } from "./fifo";

/** A frame may leave while fewer than so many have no result at all. */
const FRESH_FRAMES_MAX = 2;
/** A frame stops counting when it has waited so many times as long as usual. */
const OVERDUE_FACTOR = 3;
const OVERDUE_MS_MIN = 10;
const USUAL_WAIT_WEIGHT = 1 / 8;

class Lane {
  readonly runs = new Fifo<Run>();
  unanswered = 0;

  constructor(readonly isDirect: boolean) {}
}

interface OpenFrame {
  readonly sentAt: number;
  unanswered: number;
  hasResult: boolean;
}

interface Sent {
  readonly call: Call;
  readonly frame: OpenFrame;
  readonly lane: Lane;
}

export interface OutboxListener {
  /** Gives the calls of a run their sequences, and removes those that are not to be sent. */
  prepare(run: Run, now: number): void;
  send(calls: Call[], isDirect: boolean, now: number): void;
}

export class Outbox {
  openFrames = 0;
  private readonly directLanes = new Map<number, Lane>();
  private readonly forwardedLanes = new Map<number, Lane>();
  /** The lanes with runs, in the order of their turns. */
  private readonly waiting = new Set<Lane>();
  private readonly sent = new Map<number, Sent>();
  private freshFrames: OpenFrame[] = [];
  private usualWaitMs = 0;

  constructor(
    private readonly framesMax: number,
    private readonly listener: OutboxListener,
  ) {}

  add(run: Run): void {
    const lanes = run.isDirect ? this.directLanes : this.forwardedLanes;
    let lane = lanes.get(run.group);
    if (!lane) {
      lane = new Lane(run.isDirect);
      lanes.set(run.group, lane);
    }
    lane.runs.push(run);
    this.waiting.add(lane);
  }

  /** Sends as many frames as may leave. */
  flush(now: number): void {
    if (!this.waiting.size) return;
    const overdueMs = Math.max(OVERDUE_MS_MIN, OVERDUE_FACTOR * this.usualWaitMs);
    this.freshFrames = this.freshFrames.filter((frame) => !frame.hasResult && now - frame.sentAt < overdueMs);
    while (this.freshFrames.length < FRESH_FRAMES_MAX && this.openFrames < this.framesMax) {
      if (!this.sendFrame(now)) break;
    }
  }

  /** The call to which a result belongs. It may have ended meanwhile. */
  answered(sequence: number, now: number): Call | undefined {
    const sent = this.sent.get(sequence);
    if (!sent) return undefined;
    const { call, frame, lane } = sent;
    this.sent.delete(sequence);
    lane.unanswered--;
    if (!frame.hasResult) {
      frame.hasResult = true;
      this.usualWaitMs += USUAL_WAIT_WEIGHT * (now - frame.sentAt - this.usualWaitMs);
    }
    if (--frame.unanswered === 0) this.openFrames--;
    return call;
  }

  takeWaiting(): Run[] {
    const runs = [...this.waiting].flatMap((lane) => lane.runs.takeAll());
    this.waiting.clear();
    return runs;
  }

  takeUnanswered(): Call[] {
    const calls = Array.from(this.sent.values(), ({ call }) => call);
    this.sent.clear();
    return calls;
  }

  /** False: nothing may be sent. */
  private sendFrame(now: number): boolean {
    const isCrowded = 2 * this.openFrames >= this.framesMax;
    const frame: OpenFrame = { sentAt: now, unanswered: 0, hasResult: false };
    const calls: Call[] = [];
    let sizeBytes = 0;
    let isDirect = false;
    for (const lane of [...this.waiting]) {
      if ((isCrowded && lane.unanswered) || (calls.length && lane.isDirect !== isDirect)) continue;
      isDirect = lane.isDirect;
      const callsBefore = calls.length;
      for (let run = lane.runs.peek(); run; run = lane.runs.peek()) {
        const runBytes = run.sizeBytes;
        const fits = calls.length + run.calls.length <= FRAME_OPERATIONS_MAX && sizeBytes + runBytes <= FRAME_BYTES_MAX;
        if (calls.length && !fits) break;
        lane.runs.shift();
        this.listener.prepare(run, now);
        sizeBytes += runBytes;
        lane.unanswered += run.calls.length;
        for (const call of run.calls) {
          calls.push(call);
          this.sent.set(call.sequence, { call, frame, lane });
        }
      }
      // A lane that was served goes to the end of the line.
      if (calls.length > callsBefore || !lane.runs.size) this.waiting.delete(lane);
      if (lane.runs.size) this.waiting.add(lane);
    }
    if (!calls.length) return false;
    frame.unanswered = calls.length;
    this.freshFrames.push(frame);
    this.openFrames++;
    this.listener.send(calls, isDirect, now);
    return true;
  }
}
