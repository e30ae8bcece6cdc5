// Fills a namespace into the encoded requests of generated stubs, where an absent one would mean "default".
// In the other services an absent namespace means all of them, so their requests stay as they are.
import { NO_BYTES, Reader, Writer } from "./protobuf";

/** Where a request has its namespace: in a field of its own, or in the first field of an embedded message. */
interface Location {
  readonly field: number;
  readonly embedded?: "always" | "if present";
}

const FIRST_FIELD: Location = { field: 1 };
const IN_KEY: Location = { field: 1, embedded: "always" };
const SERVICES = new Set(["Cache", "Watch", "Devices", "Changes", "Mirrors", "Rollouts", "Groups", "Tables"]);
/** The methods of those services whose namespace is not the first field. */
const LOCATIONS: Record<string, Location> = {
  "Cache/Get": IN_KEY,
  "Cache/Put": IN_KEY,
  "Cache/Delete": IN_KEY,
  "Cache/CompareAndSet": IN_KEY,
  "Cache/Increment": IN_KEY,
  "Cache/Touch": IN_KEY,
  "Cache/Load": IN_KEY,
  "Cache/Fill": IN_KEY,
  "Cache/History": IN_KEY,
  "Cache/GetTime": IN_KEY,
  "Cache/Stream": { field: 2 },
  "Watch/Watch": { field: 2, embedded: "if present" },
};

/** path: as "/holdfast.v1.Cache/Get". Never changes the bytes that it is given. */
export function withNamespace(path: string, request: Buffer, namespace: string): Buffer {
  const [, service, method] = /^\/holdfast\.v1\.(\w+)\/(\w+)$/.exec(path) ?? [];
  if (!SERVICES.has(service)) return request;
  try {
    return filled(request, LOCATIONS[`${service}/${method}`] ?? FIRST_FIELD, namespace);
  } catch {
    return request; // it is no message, which the node will say
  }
}

function filled(message: Buffer, { field, embedded }: Location, namespace: string): Buffer {
  const values: Buffer[] = [];
  const otherFields: Buffer[] = [];
  const reader = new Reader(message);
  for (let start = 0; reader.next(); start = reader.offset) {
    if (reader.field === field) {
      values.push(reader.bytes());
    } else {
      reader.skip();
      otherFields.push(message.subarray(start, reader.offset));
    }
  }
  const writer = new Writer(message.length + namespace.length + 32);
  if (embedded) {
    if (embedded === "if present" && !values.length) return message;
    writer.message(field, filled(Buffer.concat(values), FIRST_FIELD, namespace));
  } else {
    if ((values.at(-1) ?? NO_BYTES).length) return message;
    writer.bytes(field, namespace);
  }
  for (const encoded of otherFields) writer.append(encoded);
  return writer.finish();
}
