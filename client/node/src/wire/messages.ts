// The messages outside the hot path, by protobufjs, and their conversion to the types of this package.
import { Root } from "protobufjs/light";
import { type Failure, unprefixed } from "../errors";
import type { Error__Output } from "../generated/holdfast/v1/Error";
import type { Token__Output } from "../generated/holdfast/v1/Token";
import { schema } from "../generated/schema";
import type { Entry } from "../session/positions";
import { toBuffer } from "./protobuf";

/** The cluster to which a token or a node belongs. An empty id and the incarnation "0" mean: not known. */
export interface Origin {
  readonly clusterId: string;
  readonly incarnation: string;
}

export interface Token extends Origin {
  readonly entries: readonly Entry[];
}

const FORMAT = { longs: String, enums: String, defaults: true };
const root = Root.fromJSON(JSON.parse(schema));

/** name: of a message in holdfast.v1. */
export function encode<Message extends object>(name: string, message: Message): Buffer {
  const type = root.lookupType(`holdfast.v1.${name}`);
  return type.encode(type.fromObject(message)).finish() as Buffer;
}

export function decode<Message>(name: string, bytes: Buffer): Message {
  const type = root.lookupType(`holdfast.v1.${name}`);
  return type.toObject(type.decode(bytes), FORMAT) as Message;
}

export function decodeFailure(bytes: Buffer): Failure {
  const error = decode<Error__Output>("Error", bytes);
  const reason = unprefixed(error.reason);
  return {
    reason,
    outcome: error.outcome === "OUTCOME_REFUSED" ? "REFUSED" : "UNKNOWN",
    message: error.message,
    field: error.field,
    retryAfterMs: error.retryAfterMs,
    revision: reason === "CONDITION_FAILED" ? BigInt(error.revision) : undefined,
  };
}

export function toToken({ clusterId, incarnation, entries }: Token__Output): Token {
  const converted = entries.map(({ start, end, group, index }) => ({
    start: start.toString("latin1"),
    end: end.toString("latin1"),
    group: Number(group),
    index: Number(index),
  }));
  return { clusterId, incarnation, entries: converted };
}

export function decodeToken(bytes: Buffer): Token {
  return toToken(decode("Token", bytes));
}

export function encodeToken({ clusterId, incarnation, entries }: Token): Buffer {
  const converted = entries.map((entry) => ({ ...entry, start: toBuffer(entry.start), end: toBuffer(entry.end) }));
  return encode("Token", { clusterId, incarnation, entries: converted });
}
