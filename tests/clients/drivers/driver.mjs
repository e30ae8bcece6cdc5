// The driver of client/node: see ../README.md.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";
import { connect, Holdfast, InvalidationPendingError, protoDirectory, sourceOf } from "holdfast-client";
import { cachedCall, keyvCache } from "./contract.mjs";
import { abandonedCall, sampleCall } from "./samples.mjs";

const format = { includeDirs: [protoDirectory], longs: String, enums: String, defaults: true };
const stubs = (file) => grpc.loadPackageDefinition(loader.loadSync(`holdfast/v1/${file}.proto`, format)).holdfast.v1;
const insecure = grpc.credentials.createInsecure();
const clients = new Map();
const caches = new WeakMap();
let logger;
const bytes = (text) => Buffer.from(text, "latin1");
const text = (value) => value?.toString("latin1") ?? null;
const print = (line) =>
  console.log(JSON.stringify(line, (_, value) => (typeof value === "bigint" ? `${value}` : value)));
const unary = (stub, method, ...given) =>
  new Promise((resolve, reject) =>
    stub[method](...given, (error, answer) => (error ? reject(error) : resolve(answer))),
  );

function converted(name, value) {
  if (["key", "value", "prefix"].includes(name)) return bytes(value);
  if (["revision", "if_revision", "by", "initial", "minimum", "maximum"].includes(name)) return BigInt(value);
  if (name === "near") return fields(value);
  return ["compares", "then", "otherwise"].includes(name) ? value.map(fields) : value;
}

function fields(request) {
  const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(request).map(([name, value]) => [camel(name), converted(name, value)]));
}

/** Counts how the calls end. */
function tally() {
  const counts = { succeeded: 0, failed: {} };
  const succeed = () => counts.succeeded++;
  const fail = ({ reason, outcome }) => {
    counts.failed[`${reason} ${outcome}`] = (counts.failed[`${reason} ${outcome}`] ?? 0) + 1;
  };
  return { counts, succeed, fail };
}

async function flood(client, { rate, seconds, prefix, value, keys }) {
  const { counts, succeed, fail } = tally();
  const refusalsByMs = [];
  const began = performance.now();
  const stem = text(prefix);
  let [started, ended, inTime] = [0, 0, 0];
  while (started < rate * seconds || ended < started) {
    const now = performance.now();
    const due = Math.min(rate * seconds, (rate * (now - began)) / 1000, started + rate / 100 + 1);
    for (; started < due; started++) {
      const onSuccess = () => {
        ended++;
        succeed();
        if (performance.now() - began <= 1000 * seconds) inTime++;
      };
      const onFailure = (error) => {
        ended++;
        fail(error);
        const ms = Math.floor(performance.now() - now);
        if (error.outcome === "REFUSED") refusalsByMs[ms] = (refusalsByMs[ms] ?? 0) + 1;
      };
      client.put(stem + (started % keys), value).then(onSuccess, onFailure);
    }
    await sleep(2);
  }
  let half = refusalsByMs.reduce((sum, count) => sum + count, 0) / 2;
  const medianMs = refusalsByMs.findIndex((count) => {
    half -= count ?? 0;
    return half <= 0;
  });
  return {
    ...counts,
    elapsed_ms: Math.round(performance.now() - began),
    in_time: inTime,
    refusal_p50_ms: Math.max(0, medianMs),
    peak_rss_mb: Math.round(process.resourceUsage().maxRSS / 1024),
  };
}

/** Makes the call before it returns. */
async function perform(client, op, request, context) {
  try {
    return { ok: (await operations[op](client, fields(request), context)) ?? null };
  } catch (error) {
    const reason = error instanceof InvalidationPendingError ? "PENDING" : error.reason;
    return { error: { reason, outcome: error.outcome, message: error.message, trace: inspect(error) } };
  }
}

async function loadRow(url) {
  const response = await fetch(url);
  const body = await response.text();
  if (response.status === 404) return undefined;
  if (!response.ok) throw new Error(`the database has answered ${response.status}`);
  return JSON.parse(body);
}

const operations = {
  connect(_, { near, ...options }, { client }) {
    clients.set(client, connect({ ...options, nearCache: near, logger }));
  },
  log_everything() {
    logger = new console.Console(process.stderr);
  },
  close: (client) => client.shutdown(),
  async get(client, { key, ...options }) {
    const item = await client.get(key, options);
    return item && { value: text(item.value), revision: item.revision, ttl_ms: item.ttlMs ?? 0 };
  },
  put: (client, { key, value, ...options }) => client.put(key, value, options),
  cancelled_put: (client, { key, value, afterMs }) =>
    client.put(key, value, { signal: afterMs ? AbortSignal.timeout(afterMs) : AbortSignal.abort() }),
  delete: (client, { key, ...options }) => client.delete(key, options),
  increment: (client, { key, ...options }) => client.increment(key, options),
  compare_and_set: (client, { key, revision, value, ...options }) =>
    client.compareAndSet(key, revision, value, options),
  touch: (client, { key, ttlMs, forever }) => client.touch(key, forever ? "forever" : ttlMs),
  renew: (client, { key, ttlMs }) => client.renew(key, ttlMs),
  remove: (client, { key }) => client.remove(key),
  cache(client, { url, prefix, adapter, ...given }) {
    const options = { prefix: `${prefix}`, ...given };
    caches.set(client, { url, cache: adapter ? keyvCache(client, options) : client.cache(options) });
  },
  cached_call: cachedCall,
  sample_call: sampleCall,
  abandoned_call: abandonedCall,
  async get_or_load(client, { keys }) {
    const { url, cache } = caches.get(client);
    const rows = await Promise.all(keys.map((key) => cache.getOrLoad(key, () => loadRow(url + key))));
    return rows.map((row) => row?.version ?? null);
  },
  invalidate(client, { key }) {
    const { cache } = caches.get(client);
    return key ? cache.invalidate(`${key}`) : cache.invalidateAll();
  },
  cache_set: (client, { key, version }) => caches.get(client).cache.set(`${key}`, { version }),
  cache_remove: (client, { key }) => caches.get(client).cache.remove(`${key}`),
  async txn(client, { compares, then, otherwise }) {
    const { succeeded, results } = await client.txn(compares, then, otherwise);
    return { succeeded, values: results.map(({ value }) => text(value)) };
  },
  get_many: async (client, { keys, ...options }) =>
    (await client.getMany(keys.map(bytes), options)).map((item) => text(item?.value)),
  put_many: (client, { items, ...options }) =>
    client.putMany(
      Object.entries(items).map((pair) => pair.map(bytes)),
      options,
    ),
  async scan(client, { prefix, ...options }) {
    const pairs = [];
    for await (const { key, value } of client.scan(prefix, options)) pairs.push([text(key), text(value)]);
    return pairs;
  },
  delete_prefix: (client, { prefix }) => client.deletePrefix(prefix),
  export_token: (client) => client.exportToken().toString("base64"),
  import_token: (client, { token }) => client.importToken(Buffer.from(token, "base64")),
  async watch(client, { point: since, ...keys }, { id }) {
    for await (const { kind, key, value, point } of client.watch(keys, { since })) {
      print({
        id,
        event: { kind, key: text(key), value: text(value), point: kind === "CAUGHT_UP" ? point : undefined },
      });
    }
  },
  async shards(client) {
    const stub = new (stubs("placement").Placement)("", insecure, { channelOverride: await client.channel() });
    return (await unary(stub, "GetMap", {})).map.shards.length;
  },
  async stub_get(client, { key }) {
    const stub = new (stubs("cache").Cache)("", insecure, { channelOverride: await client.channel() });
    return text((await unary(stub, "Get", { key: { key } })).item?.value);
  },
  async burst(client, { count, prefix, value }) {
    const { counts, succeed, fail } = tally();
    const put = (_, number) => client.put(Buffer.concat([prefix, bytes(`${number}`)]), value).then(succeed, fail);
    await Promise.all(Array.from({ length: count }, put));
    return counts;
  },
  flood,
  pipeline: (client, { calls }) => Promise.all(calls.map(({ op, ...request }) => perform(client, op, request))),
  async device_get(client, { device, ...options }) {
    const document = await client.devices.get(device, options);
    if (!document) return null;
    const { values, revision } = document.desired;
    return { desired: JSON.stringify(values), version: document.version, revision, row_version: document.rowVersion };
  },
  async device_sources(client, { device, paths, isNarrow }) {
    const document = await (isNarrow ? client.devices.get(device) : client.devices.getWithSources(device));
    if (!document) return null;
    const sources = paths.map((path) => sourceOf(document, path)).map((it) => it && [it.kind, it.name]);
    const defaults = document.defaults?.map((it) => [it.path, it.value, it.group, it.rollout, it.applies, it.problem]);
    const { rollouts, unset, fallbacks } = document;
    return { sources, defaults, rollouts, unset, fallbacks };
  },
  async device_get_desired(client, { device, ...options }) {
    const desired = await client.devices.getDesired(device, options);
    return desired && JSON.stringify(desired.values);
  },
  async device_update(client, { device, desired, ...options }) {
    const { version, revision } = await client.devices.update(device, JSON.parse(desired), options);
    return { version, revision };
  },
  device_update_row: async (client, { device, desired, rowVersion }) =>
    (await client.devices.update(device, JSON.parse(desired), { rowVersion: BigInt(rowVersion) })).superseded,
  device_empty_row: async (client, { device, value, rowVersion }) =>
    (await client.devices.update(device, {}, { rowVersion, live: true, labels: JSON.parse(value) })).superseded,
  device_reset: async (client, { device, value }) => (await client.devices.reset(device, [`${value}`])).version,
  device_report: async (client, { device, value }) =>
    (await client.devices.update(device, undefined, { reported: JSON.parse(value) })).version,
  device_delete: (client, { device, ...options }) => client.devices.delete(device, options),
  async device_watch(client, { device, ...options }, { id }) {
    for await (const { kind, patch, point } of client.devices.watch(device, options)) {
      print({ id, event: { kind, value: JSON.stringify(patch), point } });
    }
  },
  async device_sync(client, { device, since, value }) {
    const { kind, patch, point } = await client.devices.sync(device, { since, reported: value && JSON.parse(value) });
    return { is_full: kind === "FULL", patch: JSON.stringify(patch), point };
  },
  async device_list(client, { prefix, ...selection }) {
    const found = {};
    for await (const { device, desired } of client.devices.list({ prefix: `${prefix}`, ...selection })) {
      found[device] = JSON.stringify(desired.values);
    }
    return found;
  },
  async device_count(client, { prefix, paths, ...selection }) {
    const { total, groups } = await client.devices.count({ prefix: `${prefix}`, by: paths, ...selection });
    return { total, groups: groups.map(({ values, count }) => [values, count]) };
  },
  async fleet_watch(client, { prefix, since }, { id }) {
    const shown = ({ device, reported, deleted }) => ({
      device,
      reported: JSON.stringify(reported),
      is_deleted: deleted,
    });
    for await (const { changes, point } of client.devices.watchFleet({ prefix: `${prefix}`, since })) {
      print({ id, event: { changes: changes.map(shown), point } });
    }
  },
  connect_bare(_, { endpoints, serviceConfig }, { client }) {
    const options = { "grpc.service_config": serviceConfig, "grpc.enable_http_proxy": 0 };
    clients.set(client, new (stubs("cache").Cache)(endpoints, insecure, options));
  },
  async bare_increment(stub, { idempotencyKey, ...key }) {
    const metadata = grpc.Metadata.fromHttp2Headers({ "idempotency-key": idempotencyKey });
    return (await unary(stub, "Increment", { key, increment: { by: 1 } }, metadata)).number;
  },
  async repeat(client, { call, key, value, count, ...read }) {
    for (let done = 0; done < count; done++) {
      if (client instanceof Holdfast) await (call === "get" ? client.get(key, read) : client.put(key, value));
      else await unary(client, call, { key: { key }, put: { value } });
    }
  },
};

const input = createInterface({ input: process.stdin });
input.on("close", () => process.exit());
input.on("line", async (line) => {
  const { id, client, op, ...request } = JSON.parse(line);
  print({ id, ...(await perform(clients.get(client), op, request, { id, client })) });
});
