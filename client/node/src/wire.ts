// The messages of the protos, and the errors that calls end with.
import { join } from "node:path";
import { type ServiceError, status } from "@grpc/grpc-js";
import { loadSync, type MessageTypeDefinition } from "@grpc/proto-loader";
import type { CacheDefinition } from "./generated/holdfast/v1/Cache";
import type { Error__Output } from "./generated/holdfast/v1/Error";
import type { Token, Token__Output } from "./generated/holdfast/v1/Token";
import type { WatchDefinition } from "./generated/holdfast/v1/Watch";

/** Has holdfast/v1/*.proto, for the stubs of other services. */
export const protoDirectory = join(__dirname, "proto");
const format = { includeDirs: [protoDirectory], longs: String, enums: String, defaults: true };
const protos: Record<string, unknown> = loadSync("holdfast/v1/cache.proto", format);
export const Cache = protos["holdfast.v1.Cache"] as CacheDefinition;
export const { WatchPrefix } = protos["holdfast.v1.Watch"] as WatchDefinition;
export const TokenMessage = protos["holdfast.v1.Token"] as MessageTypeDefinition<Token, Token__Output>;
const ErrorMessage = protos["holdfast.v1.Error"] as MessageTypeDefinition<object, Error__Output>;

export type Unprefixed<Name> = Name extends `${string}_${infer Rest}` ? Rest : never;
export const unprefixed = <Name extends string>(name: Name) => `${name}`.replace(/^[A-Z]+_/, "") as Unprefixed<Name>;
/** See types.proto. */
export type Reason = Unprefixed<Error__Output["reason"]>;
/** REFUSED: no attempt has an effect. UNKNOWN: one may have. */
export type Outcome = "REFUSED" | "UNKNOWN";

export class HoldfastError extends Error {
  override name = "HoldfastError";
  /** The invalid field, or the limit that was reached. */
  field = "";
  retryAfterMs = 0;
  /** With CONDITION_FAILED: the key's revision, 0n if it does not exist. */
  revision?: bigint;

  constructor(
    readonly reason: Reason,
    message: string,
    public outcome: Outcome = "REFUSED",
  ) {
    super(`${reason}: ${message}`);
  }
}

export function fromDetails({ reason, outcome, message, field, retryAfterMs, revision }: Error__Output) {
  const error = new HoldfastError(unprefixed(reason), message, outcome === "OUTCOME_REFUSED" ? "REFUSED" : "UNKNOWN");
  if (error.reason === "CONDITION_FAILED") error.revision = BigInt(revision);
  return Object.assign(error, { field, retryAfterMs });
}

export function fromStatus({ code, metadata, message }: ServiceError): HoldfastError {
  const [details] = metadata?.get("holdfast-error-bin") ?? [];
  if (details) return fromDetails(ErrorMessage.deserialize(details as Buffer));
  return new HoldfastError(code === status.DEADLINE_EXCEEDED ? "DEADLINE" : "STOPPED", message, "UNKNOWN");
}
