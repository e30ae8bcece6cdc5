// Reads addresses, by the rules that client/vectors.json sets for all languages.
import { isIPv6 } from "node:net";
import { invalid } from "./arguments";

export interface Address {
  readonly host: string;
  readonly port: number;
}

export interface Endpoint extends Address {
  /** Its scheme is https or grpcs. */
  readonly demandsTls: boolean;
}

const SCHEME = /(?:(?:http|grpc)(?<secure>s)?:\/\/|dns:\/*|ipv4:|ipv6:)?/;
const HOST = /(?:(?<name>[\w.-]+)|\[(?<ipv6>[\w:.%-]+)\])/;
const ENDPOINT = new RegExp(`^${SCHEME.source}${HOST.source}:(?<port>\\d+)/?$`, "i");

export function formatAddress({ host, port }: Address): string {
  return isIPv6(host) ? `[${host}]:${port}` : `${host}:${port}`;
}

export function parseEndpoint(text: string): Endpoint | undefined {
  const found = ENDPOINT.exec(text)?.groups;
  const port = Number(found?.port);
  if (!found || port < 1 || port > 65535) return undefined;
  return { host: found.name ?? found.ipv6, port, demandsTls: found.secure !== undefined };
}

/** Throws INVALID, and never quotes a password or an API token. */
export function parseEndpoints(text: string): Endpoint[] {
  // A password may contain commas, so it is removed before the text is split.
  const entries = text.replace(/^.*@/s, "...@").match(/[^,\s]+/g) ?? [""];
  return entries.map((entry) => {
    const shown = entry.replace(/\?.*|holdfast_\w+/g, "...");
    return parseEndpoint(entry) ?? invalid("endpoints", `must be HOST:PORT, not "${shown}"`);
  });
}
