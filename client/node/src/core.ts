// What the parts of a client need from the `Cluster` that owns them. They import this, so that imports run one way.
import type { HiddenMarkers } from "./caching/markers";
import type { Nodes } from "./network/nodes";
import type { Operation, SubmitOptions } from "./pipeline/call";
import type { Session } from "./session/session";
import type { Settings } from "./settings";

export interface Core {
  readonly settings: Settings;
  readonly session: Session;
  readonly nodes: Nodes;
  readonly markers: HiddenMarkers;
  readonly isClosed: boolean;
  /** Carries out an operation. It may refuse by throwing. */
  submit<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value>;
  /** The part of `submit` that lies behind the near cache. */
  send<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value>;
  /** Keeps the links up until the function that it returns is called, and for a caller also the process alive. */
  hold(onClose: () => void, isBackground?: boolean): () => void;
}
