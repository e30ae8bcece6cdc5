// The settings of devices.
import * as check from "./arguments";
import type { Cluster } from "./cluster";
import { countDevices, listDevices, watchFleet } from "./fleet";
import type { DevicesWatchResponse__Output } from "./generated/holdfast/v1/DevicesWatchResponse";
import { DeleteDevice, GetDevice, type Patches, SyncDevice, UpdateDevice } from "./operations/devices";
import type * as t from "./types";
import { interruptible, type Subject, Watch } from "./watching";
import { decode, decodeToken, encode } from "./wire/messages";

const DELETE_OPTIONS = { ...check.CALL, ifRevision: check.revision, ifVersion: check.version };
const UPDATE_OPTIONS = {
  ...DELETE_OPTIONS,
  reported: check.jsonObject,
  labels: check.jsonObject,
  replace: check.flag,
  rowVersion: check.rowVersion,
  live: check.flag,
};
const SYNC_OPTIONS = {
  ...check.CALL,
  since: check.anyText,
  reported: check.jsonObject,
  replace: check.flag,
  sequence: check.revision,
};
const WATCH_OPTIONS = { ...check.CALL, section: check.oneOf("desired", "reported", "labels"), since: check.anyText };

function patchesOf(desired: string | undefined, options: check.Checked<typeof UPDATE_OPTIONS>): Patches {
  const { reported, labels, replace, rowVersion, live } = options;
  if (rowVersion === undefined) {
    if (live) check.invalid("live", "describes a row: give rowVersion too");
    if (!desired && !reported && !labels) check.invalid("desired", "is required, unless reported or labels is given");
    return { desired, reported, labels, replace };
  }
  if (!desired) check.invalid("desired", "is required with rowVersion: pass {} for a deleted row");
  if (reported) check.invalid("rowVersion", "cannot be combined with reported: make two updates");
  return { row: { version: rowVersion.toString(), desired, live }, labels };
}

/** The documents of the devices in the client's namespace, which must not evict. Get it as `client.devices`. */
export class Devices {
  readonly #cluster: Cluster;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /** Reads a document, linearizably unless another level is given. Undefined: there is none. */
  async get(device: string, ...options: [t.ReadOptions?]): Promise<t.DeviceDocument | undefined> {
    const read = check.last(options, check.READ);
    const operation = new GetDevice(check.text(device, "device"), "VALUES", read.level, read.boundMs);
    const { document: found } = await this.#cluster.submit(operation, read);
    return found ? this.#cluster.documents.document(found, device) : undefined;
  }

  /** Reads a document linearizably, with what `sourceOf` needs. It costs more than `get`. Undefined: there is none. */
  async getWithSources(device: string, ...options: [t.CallOptions?]): Promise<t.DeviceDocument | undefined> {
    const call = check.last(options, check.CALL);
    const { document: found } = await this.#cluster.submit(new GetDevice(check.text(device, "device"), "ALL"), call);
    return found ? this.#cluster.documents.withSources(found, device) : undefined;
  }

  /** Reads only the desired settings, which costs less than `get`. Undefined: there is no document. */
  async getDesired(device: string, ...options: [t.ReadOptions?]): Promise<t.DeviceSection | undefined> {
    const read = check.last(options, check.READ);
    const operation = new GetDevice(check.text(device, "device"), "DESIRED", read.level, read.boundMs);
    const { document: found } = await this.#cluster.submit(operation, read);
    return found ? this.#cluster.documents.section(found.desired) : undefined;
  }

  /**
   * Patches the sections that are given, all or none, and creates a missing document. Objects are merged, null deletes
   * a field, and all else replaces it. A condition that does not hold is CONDITION_FAILED.
   */
  async update(
    device: string,
    desired: t.JsonPatch | undefined,
    ...options: [t.DeviceUpdateOptions?]
  ): Promise<t.DeviceUpdate> {
    const call = check.last(options, UPDATE_OPTIONS);
    const patches = patchesOf(desired === undefined ? undefined : check.jsonObject(desired, "desired"), call);
    const operation = new UpdateDevice(check.text(device, "device"), patches, call);
    const { version, revision, created, superseded } = await this.#cluster.submit(operation, call);
    const updated = { version, revision: BigInt(revision), created };
    return patches.row ? { ...updated, superseded } : updated;
  }

  /**
   * Removes the device's own values at these paths of `desired`, such as "net/mtu". Each field then has the default of
   * the device's group, or disappears.
   */
  async reset(device: string, paths: readonly string[], ...options: [t.DeviceDeleteOptions?]): Promise<t.DeviceUpdate> {
    const call = check.last(options, DELETE_OPTIONS);
    const resetPaths = check.list(paths, "paths").map((path) => check.text(path, "paths"));
    if (!resetPaths.length) check.invalid("paths", "is empty: name a field, such as net/mtu");
    const operation = new UpdateDevice(check.text(device, "device"), { resetPaths }, call);
    const { version, revision, created } = await this.#cluster.submit(operation, call);
    return { version, revision: BigInt(revision), created };
  }

  /** Returns whether the document existed. `ifRevision` is that of `desired`. */
  async delete(device: string, ...options: [t.DeviceDeleteOptions?]): Promise<boolean> {
    const call = check.last(options, DELETE_OPTIONS);
    return this.#cluster.submit(new DeleteDevice(check.text(device, "device"), call), call);
  }

  /**
   * Stores a device's report, and returns the desired settings that it has missed since a point. It creates a missing
   * document. However often the call is retried, the report takes effect once.
   */
  async sync(device: string, ...options: [t.DeviceSyncOptions?]): Promise<t.DeviceEvent> {
    const call = check.last(options, SYNC_OPTIONS);
    const { full, patch, point } = await this.#cluster.submit(new SyncDevice(check.text(device, "device"), call), call);
    return { kind: full ? "FULL" : "PATCH", patch: this.#cluster.documents.object(patch), point, exists: true };
  }

  /** Yields the selected documents. The pages are no snapshot, but a device that exists throughout is examined once. */
  list(...options: [t.DeviceSelection?]): AsyncGenerator<t.DeviceDocument, void> {
    return listDevices(this.#cluster, options);
  }

  /** Counts what `list` would yield, in total and by the values at up to 4 paths. More than 1000 groups are INVALID. */
  count(...options: [(t.DeviceSelection & { by?: readonly string[] })?]): Promise<t.DeviceCounts> {
    return countDevices(this.#cluster, options);
  }

  /**
   * Yields each change of many devices once, even when nodes fail. The first event says that the watch has begun: to
   * copy a fleet, call `list` then. COMPACTED means that the cluster no longer has the changes since the point.
   */
  watchFleet(...options: [t.FleetWatchOptions?]): AsyncGenerator<t.FleetEvent, void> {
    return interruptible((leaving) => watchFleet(this.#cluster, options, leaving));
  }

  /** Yields what has changed in a section since a point, and then each change, even when nodes fail. */
  watch(device: string, ...options: [t.DeviceWatchOptions?]): AsyncGenerator<t.DeviceEvent, void> {
    return interruptible((leaving) => this.#follow(device, options, leaving));
  }

  async *#follow(device: string, options: unknown[], leaving: AbortSignal): AsyncGenerator<t.DeviceEvent, void> {
    const { section, since = "", ...call } = check.last(options, WATCH_OPTIONS);
    const key = check.key(check.text(device, "device"), "device");
    const { session } = this.#cluster;
    let point = since;
    let hasState = since !== "";
    const subject: Subject<DevicesWatchResponse__Output> = {
      path: "/holdfast.v1.Devices/Watch",
      silenceMs: Infinity, // the pings of the link notice a frozen node
      request: () =>
        encode("DevicesWatchRequest", { namespace: session.namespace, device, section, since: point, withToken: true }),
      decode: (message) => decode("DevicesWatchResponse", message),
      standing: () => "started",
    };
    for await (const response of new Watch(this.#cluster, subject, call, leaving).responses()) {
      if (hasState && response.point === point) continue; // a resumed call has missed nothing
      point = response.point;
      hasState = true;
      const token = response.token.length ? decodeToken(response.token) : undefined;
      session.see(key, token);
      const patch = this.#cluster.documents.object(response.patch);
      yield { kind: response.full ? "FULL" : "PATCH", patch, point, exists: !response.missing };
    }
  }
}
