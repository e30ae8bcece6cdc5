// The client of Holdfast for Node.js.
import { join } from "node:path";

export type { Cache } from "./caching/cache";
export { connect, Holdfast } from "./client";
export type { Devices } from "./devices";
export { HoldfastError, InvalidationPendingError, type Outcome, type Reason } from "./errors";
export { sourceOf } from "./sources";
export type * from "./types";

/** Has holdfast/v1/*.proto, for the stubs of other services. A bundle does not contain these files. */
export const protoDirectory: string = join(typeof __dirname === "string" ? __dirname : ".", "proto");
