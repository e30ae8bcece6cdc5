// Spans and metrics, as the SDK of OpenTelemetry receives them.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const otel = require("@opentelemetry/api");
const { AsyncLocalStorageContextManager } = require("@opentelemetry/context-async-hooks");
const { MeterProvider, MetricReader } = require("@opentelemetry/sdk-metrics");
const { TracerProvider } = require("@opentelemetry/sdk-trace");
const { failed, start } = require("./fake-node");

test("an SDK that is set up late sees calls and loads, and traced calls stay on the stream", async (context) => {
  const { client, node } = await start(context, { nearCache: { prefixes: ["a/"] } });
  node.welcome.takesTraces = true;
  const spans = {};
  const onEnd = (span) => Object.assign(spans, { [span.name.replace("holdfast.", "")]: span });
  otel.context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  otel.trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [{ onStart() {}, onEnd }] }));
  const reader = new MetricReader();
  otel.metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
  const headers = {};
  node.calls.serve(({ method, call, respond }) => {
    [headers[method]] = call.metadata.get("traceparent");
    respond?.(null, { state: "STATE_LOAD", ticket: "t" });
  });

  const loading = client.cache({ prefix: "a/", ttlMs: 1000 }).getOrLoad("secret", () => "secret");
  const frame = await node.frames.take();
  frame.answer([{}]);
  await loading;
  node.frames.serve((next) => next.answer([failed("WRONG_TYPE", "REFUSED", { message: "secret" })]));
  await assert.rejects(client.increment("secret"));

  const idOf = (span) => `00-${span.spanContext().traceId}-${span.spanContext().spanId}-01`;
  assert.deepEqual([`${frame.traces[0].traceparent}`, headers.Load], [idOf(spans.get), idOf(spans.load)]);
  for (const name of ["get", "load", "loader", "fill"]) {
    assert.equal(spans[name].parentSpanContext.spanId, spans.get_or_load.spanContext().spanId);
  }
  const miss = { "db.namespace": "shop", "holdfast.cache.prefix": "a/", "holdfast.cache.result": "miss" };
  assert.deepEqual(spans.get_or_load.attributes, miss);
  assert.equal(spans.increment.attributes["error.type"], "WRONG_TYPE");

  const [scope] = (await reader.collect()).resourceMetrics.scopeMetrics;
  const points = Object.fromEntries(scope.metrics.map(({ descriptor, dataPoints }) => [descriptor.name, dataPoints]));
  assert.deepEqual(Object.keys(points).sort(), [
    "db.client.operation.duration",
    "holdfast.cache.load.duration",
    "holdfast.cache.pending_invalidations",
    "holdfast.cache.requests",
    "holdfast.near_cache.requests",
    "holdfast.near_cache.size",
  ]);
  assert.deepEqual(points["holdfast.cache.requests"][0].attributes, miss);
  const described = Object.values(spans).map(({ attributes, status, events }) => [attributes, status, events]);
  assert.doesNotMatch(JSON.stringify([points, described]), /secret/);
});
