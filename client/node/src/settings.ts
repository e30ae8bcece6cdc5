// Where the cluster is and how to prove who calls: the options of `connect`, completed from the environment.
import { readFileSync } from "node:fs";
import { createSecureContext, type SecureContext } from "node:tls";
import * as check from "./arguments";
import { type Endpoint, parseEndpoints } from "./endpoints";
import { type Log, logTo } from "./logging";
import type { Logger, Tls } from "./types";
import type { Binary } from "./wire/protobuf";

export interface NearSettings {
  /** None of them begins with another. */
  readonly prefixes: readonly Binary[];
  readonly maxBytes: number;
  readonly receiveValues: boolean;
}

export interface Settings {
  readonly namespace: string;
  readonly timeoutMs: number;
  readonly outageTimeoutMs: number;
  readonly nearCache: NearSettings | undefined;
  readonly bigints: boolean | ReadonlySet<string>;
  readonly log: Log;
  readonly endpoints: readonly Endpoint[];
  /** Undefined: plaintext. `context` reads the files again. */
  readonly tls: { readonly serverName?: string; context(): SecureContext } | undefined;
  /** The value of the header, from the token file as it is now. */
  authorization(): string | undefined;
}

const NEAR_PREFIXES_MAX = 100;
const NEAR_OPTIONS = { prefixes: check.list, maxBytes: check.atLeast(4096), receiveValues: check.flag };
const TLS_OPTIONS = { ca: check.text, cert: check.text, key: check.text, serverName: check.text };
const CONNECT_OPTIONS = {
  ...check.TIMEOUT,
  endpoints: (value: unknown, name: string) => check.text(Array.isArray(value) ? value.join() : value, name),
  namespace: check.text,
  tls: (value: unknown): Tls | false => value !== false && check.options(value === true ? {} : value, TLS_OPTIONS),
  apiToken: check.text,
  apiTokenFile: check.text,
  nearCache: readNearSettings,
  outageTimeoutMs: check.duration(50, 300_000),
  bigints: (value: unknown, name: string) =>
    Array.isArray(value) ? new Set(value.map((field) => check.text(field, name))) : check.flag(value, name),
  logger: check.withMethods<Logger>("debug", "info", "warn", "error"),
};

/** Throws INVALID. */
export function readSettings(given: unknown[]): Settings {
  const options = check.last(given, CONNECT_OPTIONS);
  const { namespace = "default", timeoutMs = 5000, outageTimeoutMs = 300, nearCache, apiToken, apiTokenFile } = options;
  const endpoints = parseEndpoints(options.endpoints ?? variable("ENDPOINTS") ?? "127.0.0.1:7400");
  const { bigints = false } = options;
  const common = { namespace, timeoutMs, outageTimeoutMs, nearCache, bigints, endpoints, log: logTo(options.logger) };
  const isTlsDemanded = endpoints.some(({ demandsTls }) => demandsTls);
  const tls = options.tls ?? tlsFromEnvironment(isTlsDemanded);
  const hasToken = Boolean(apiToken || apiTokenFile);
  if (apiToken && apiTokenFile) check.invalid("apiToken", "excludes apiTokenFile");
  if (!tls) {
    if (isTlsDemanded || hasToken) check.invalid("tls", "is needed for a token and for https://: give the CA file");
    return { ...common, tls: undefined, authorization: () => undefined };
  }

  const token = hasToken ? apiToken : variable("TOKEN");
  const tokenFile = hasToken ? apiTokenFile : variable("TOKEN_FILE");
  const authorization = reloading("apiToken", () => bearer(token ?? read(tokenFile)?.toString()));
  if (tls.key && !tls.cert) check.invalid("tls.key", "needs tls.cert");
  const context = reloading("tls", () =>
    createSecureContext({ ca: read(tls.ca), cert: read(tls.cert), key: read(tls.key ?? tls.cert) }),
  );
  return { ...common, tls: { serverName: tls.serverName, context }, authorization };
}

function readNearSettings(given: unknown): NearSettings {
  const { prefixes = [], maxBytes = 64 * 2 ** 20, receiveValues = false } = check.options(given, NEAR_OPTIONS);
  if (!prefixes.length || prefixes.length > NEAR_PREFIXES_MAX) {
    check.invalid(
      "prefixes",
      `has ${prefixes.length} entries, but needs 1 to ${NEAR_PREFIXES_MAX}: "" selects all keys`,
    );
  }
  const distinct = [...new Set(prefixes.map((prefix) => check.prefix(prefix, "prefixes")))];
  const outermost = distinct.filter(
    (prefix) => !distinct.some((other) => other !== prefix && prefix.startsWith(other)),
  );
  return { prefixes: outermost, maxBytes, receiveValues };
}

function variable(name: string): string | undefined {
  return process.env[`HOLDFAST_${name}`] || undefined;
}

function tlsFromEnvironment(isDemanded: boolean): Tls | false {
  const tls = {
    ca: variable("TLS_CA"),
    cert: variable("TLS_CERT"),
    key: variable("TLS_KEY"),
    serverName: variable("TLS_SERVER_NAME"),
  };
  return (isDemanded || Object.values(tls).some(Boolean)) && tls;
}

function read(file: string | undefined): Buffer | undefined {
  if (!file) return undefined;
  if (/-----BEGIN|^holdfast_\w{30,}$/.test(file)) throw new Error("give the name of a file, not its content");
  return readFileSync(file);
}

function bearer(written: string | undefined): string | undefined {
  if (written === undefined) return undefined;
  const token = written.trim().replace(/^Bearer /, "");
  if (!/^holdfast_\w+$/.test(token)) throw new Error("it is not one word, as `holdfast token create` prints it");
  return `Bearer ${token}`;
}

/** Loads now and for each use. While a file is being replaced, its last good content stays. */
function reloading<Value>(option: string, load: () => Value): () => Value {
  let latest: Value;
  try {
    latest = load();
  } catch (error) {
    check.invalid(option, `cannot be used: ${(error as Error).message}`);
  }
  return () => {
    try {
      latest = load();
    } catch {
      // The next use tries again.
    }
    return latest;
  };
}
