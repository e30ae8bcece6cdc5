// Each message is a single string, because loggers disagree about the order of any further arguments.
import { createHash } from "node:crypto";
import { debuglog } from "node:util";
import type { Logger } from "./types";
import type { Binary } from "./wire/protobuf";

export type Log = (level: keyof Logger, message: string) => void;

const debug = debuglog("holdfast");
/** It leaves the standard output to the program. */
const DEFAULT_LOGGER: Logger = {
  debug,
  info: debug,
  warn: (message) => console.warn(message),
  error: (message) => console.error(message),
};

/** Names a stored key without showing it, because it may be a session's cookie. All languages write the same text. */
export function loggedKey(key: Binary, prefix: string): string {
  return `${prefix}#${createHash("sha256").update(key, "latin1").digest("hex").slice(0, 8)}`;
}

export function logTo(logger = DEFAULT_LOGGER): Log {
  return (level, message) => {
    try {
      logger[level](`holdfast: ${message}`);
    } catch {
      // A logger that has been closed must not end the work that logs.
    }
  };
}
