// Where the cluster is and how to prove who calls: the options of `connect`, completed from the environment.
import { readFileSync } from "node:fs";
import { checkServerIdentity, createSecureContext } from "node:tls";
import { credentials, Metadata } from "@grpc/grpc-js";
import { invalid, last as lastArgument, options, TIMEOUT, text } from "./arguments";

const ENDPOINT = /^(?:(?:http|grpc)(s)?:\/\/)?(?:([\w.-]+)|\[([\w:.%]+)\]):(\d+)\/?$/i;
const TLS = { ca: text, cert: text, key: text, serverName: text };
const CONNECT = {
  ...TIMEOUT,
  endpoints: (value: unknown, name: string) => text(Array.isArray(value) ? value.join() : value, name),
  namespace: text,
  tls: (value: unknown) => (typeof value === "boolean" ? value && options({}, TLS) : options(value, TLS)),
  apiToken: text,
  apiTokenFile: text,
};
const variable = (name: string) => process.env[`HOLDFAST_${name}`] || undefined;
export type Settings = ReturnType<typeof settings>;

export function settings(given: unknown[]) {
  const { namespace = "default", timeoutMs = 5000, ...rest } = lastArgument(given, CONNECT);
  const written = (rest.endpoints ?? variable("ENDPOINTS") ?? "127.0.0.1:7400").match(/[^,\s]+/g) ?? [""];
  const endpoints = written.map((endpoint) => {
    const [, secure, name, ipv6, port] = ENDPOINT.exec(endpoint) ?? [];
    if (+port > 0 && +port < 65536) return { host: name ?? ipv6, port, secure };
    return invalid("endpoints", `must be HOST:PORT, not "${endpoint.replace(/.*@|holdfast_\w+/g, "...")}"`);
  });
  const [ca, cert, key, serverName] = ["CA", "CERT", "KEY", "SERVER_NAME"].map((name) => variable(`TLS_${name}`));
  const isDemanded = endpoints.some(({ secure }) => secure);
  const tls = rest.tls ?? (Boolean(ca || cert || key || serverName || isDemanded) && { ca, cert, key, serverName });
  const hasToken = rest.apiToken || rest.apiTokenFile;
  if (rest.apiToken && rest.apiTokenFile) invalid("apiToken", "excludes apiTokenFile");
  if (!tls && (isDemanded || hasToken)) invalid("tls", "is needed for a token and for https://: give the CA file");
  if (!tls) return { namespace, timeoutMs, endpoints, credentials: (_: string) => credentials.createInsecure() };

  const [token, file] = hasToken ? [rest.apiToken, rest.apiTokenFile] : [variable("TOKEN"), variable("TOKEN_FILE")];
  const metadata = reloaded("apiToken", () => authorization(token ?? read(file)?.toString()));
  const caller = credentials.createFromMetadataGenerator((_, done) => done(null, metadata()));
  if (tls.key && !tls.cert) invalid("tls.key", "needs tls.cert");
  const context = reloaded("tls", () =>
    createSecureContext({ ca: read(tls.ca), cert: read(tls.cert), key: read(tls.key ?? tls.cert) }),
  );
  const secure = (name: string) =>
    credentials
      .createFromSecureContext(context(), { checkServerIdentity: (_, peer) => checkServerIdentity(name, peer) })
      .compose(caller);
  return { namespace, timeoutMs, endpoints, serverName: tls.serverName, credentials: secure };
}

function read(file?: string) {
  if (file && /-----BEGIN|^holdfast_\w{30,}$/.test(file)) throw new Error("give the name of a file, not its content");
  return file ? readFileSync(file) : undefined;
}

function authorization(written?: string) {
  const token = written?.trim().replace(/^Bearer /, "");
  if (token === undefined) return new Metadata();
  if (!/^holdfast_\w+$/.test(token)) throw new Error("it is not one word, as `holdfast token create` prints it");
  return Metadata.fromHttp2Headers({ authorization: `Bearer ${token}` });
}

/** Loads now and for each use. While a file is being replaced, its last good content stays. */
function reloaded<T>(name: string, load: () => T): () => T {
  let last: T;
  const reload = () => {
    try {
      last = load();
    } catch (error) {
      if (!last) invalid(name, `cannot be used: ${(error as Error).message}`);
    }
    return last;
  };
  reload();
  return reload;
}
