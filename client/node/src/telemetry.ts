// Spans and metrics for the global providers of OpenTelemetry. docs/reference/telemetry.md lists their names.
import { performance } from "node:perf_hooks";
import * as otel from "@opentelemetry/api";
import type { Invalidations } from "./caching/invalidations";
import { HoldfastError } from "./errors";
import type { NearCache } from "./near/near-cache";
import type { SubmitOptions } from "./pipeline/call";
import type { TraceHeaders } from "./wire/frames";

export type CacheResult = "hit" | "miss" | "bypass" | "error";

const SCOPE = "holdfast";
const NAMESPACE = "db.namespace";
const PREFIX = "holdfast.cache.prefix";
const RESULT = "holdfast.cache.result";
const DURATION = {
  unit: "s",
  advice: { explicitBucketBoundaries: [0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10] },
};

interface Instruments {
  readonly callDuration: otel.Histogram;
  readonly loadDuration: otel.Histogram;
  readonly cacheRequests: otel.Counter;
}

export class Telemetry {
  private tracerProvider: otel.TracerProvider | undefined;
  private meterProvider: otel.MeterProvider | undefined;
  private tracer = otel.trace.getTracer(SCOPE);
  /** Undefined while the service has no SDK for metrics. */
  private instruments: Instruments | undefined;
  private stopObserving = () => {};

  constructor(
    private readonly namespace: string,
    private readonly invalidations: Invalidations,
    private readonly near: NearCache | undefined,
  ) {
    this.followProviders();
  }

  /** Covers one call with all its retries. `submit` may refuse by throwing. */
  observeCall<Value>(
    name: string,
    options: SubmitOptions,
    submit: (options: SubmitOptions) => Promise<Value>,
  ): Promise<Value> {
    if (options.isBackground) return submit(options);
    this.followProviders();
    const attributes = { "db.system.name": "holdfast", "db.operation.name": name, [NAMESPACE]: this.namespace };
    const span = this.tracer.startSpan(`holdfast.${name}`, { kind: otel.SpanKind.CLIENT, attributes });
    const trace = headersOf(span.spanContext());
    if (!trace && !span.isRecording() && !this.instruments) return submit(options);
    return measure(span, attributes, this.instruments?.callDuration, () => submit({ ...options, trace }));
  }

  /** Covers a read through a cache, which notes its result in the lookup. */
  observeLookup<Value>(prefix: string, lookup: { result: CacheResult }, read: () => Promise<Value>): Promise<Value> {
    return this.enclose("holdfast.get_or_load", prefix, undefined, (span) =>
      read().finally(() => {
        span.setAttribute(RESULT, lookup.result);
        this.countLookup(prefix, lookup.result);
      }),
    );
  }

  observeLoader<Value>(prefix: string, load: () => Promise<Value>): Promise<Value> {
    return this.enclose("holdfast.loader", prefix, this.instruments?.loadDuration, load);
  }

  countLookup(prefix: string, result: CacheResult): void {
    this.instruments?.cacheRequests.add(1, { [NAMESPACE]: this.namespace, [PREFIX]: prefix, [RESULT]: result });
  }

  close(): void {
    this.stopObserving();
  }

  private enclose<Value>(
    name: string,
    prefix: string,
    duration: otel.Histogram | undefined,
    run: (span: otel.Span) => Promise<Value>,
  ): Promise<Value> {
    this.followProviders();
    const attributes = { [NAMESPACE]: this.namespace, [PREFIX]: prefix };
    return this.tracer.startActiveSpan(name, { attributes }, (span) =>
      measure(span, attributes, duration, () => run(span)),
    );
  }

  /** A service may set up its SDK after it has connected, and a meter from before that would never record. */
  private followProviders(): void {
    const tracerProvider = otel.trace.getTracerProvider();
    if (tracerProvider !== this.tracerProvider) {
      this.tracerProvider = tracerProvider;
      this.tracer = tracerProvider.getTracer(SCOPE);
    }
    const meterProvider = otel.metrics.getMeterProvider();
    if (meterProvider !== this.meterProvider) {
      this.meterProvider = meterProvider;
      this.useMeter(meterProvider.getMeter(SCOPE));
    }
  }

  private useMeter(meter: otel.Meter): void {
    this.stopObserving();
    this.instruments = undefined;
    if (meter === otel.createNoopMeter()) return;
    this.instruments = {
      callDuration: meter.createHistogram("db.client.operation.duration", DURATION),
      loadDuration: meter.createHistogram("holdfast.cache.load.duration", DURATION),
      cacheRequests: meter.createCounter("holdfast.cache.requests"),
    };
    const pending = meter.createObservableUpDownCounter("holdfast.cache.pending_invalidations");
    const requests = meter.createObservableCounter("holdfast.near_cache.requests");
    const size = meter.createObservableUpDownCounter("holdfast.near_cache.size", { unit: "By" });
    const proofAge = meter.createObservableGauge("holdfast.near_cache.proof_age", { unit: "s" });
    const observe = (observer: otel.BatchObservableResult) => {
      const { near } = this;
      const common = { [NAMESPACE]: this.namespace };
      observer.observe(pending, this.invalidations.count, common);
      if (!near) return;
      observer.observe(requests, near.hits, { ...common, [RESULT]: "hit" });
      observer.observe(requests, near.misses, { ...common, [RESULT]: "miss" });
      observer.observe(size, near.sizeBytes, common);
      for (const { label, proofAgeMs } of near.watches) {
        if (proofAgeMs !== Infinity) observer.observe(proofAge, proofAgeMs / 1000, { ...common, [PREFIX]: label });
      }
    };
    const observed = [pending, requests, size, proofAge];
    meter.addBatchObservableCallback(observe, observed);
    this.stopObserving = () => meter.removeBatchObservableCallback(observe, observed);
  }
}

/** Ends the span with the work, and records its duration. Messages are left out, because they may name keys. */
function measure<Value>(
  span: otel.Span,
  attributes: otel.Attributes,
  duration: otel.Histogram | undefined,
  run: () => Promise<Value>,
): Promise<Value> {
  const began = performance.now();
  const end = (described: otel.Attributes) => {
    duration?.record((performance.now() - began) / 1000, described);
    span.end();
  };
  const fail = (error: unknown) => {
    const type = error instanceof HoldfastError ? error.reason : (error?.constructor?.name ?? "_OTHER");
    span.setAttribute("error.type", type).setStatus({ code: otel.SpanStatusCode.ERROR, message: type });
    end({ ...attributes, "error.type": type });
    throw error;
  };
  try {
    return run().then((value) => {
      end(attributes);
      return value;
    }, fail);
  } catch (error) {
    return fail(error);
  }
}

function headersOf({ traceId, spanId, traceFlags, traceState }: otel.SpanContext): TraceHeaders | undefined {
  if (!(traceFlags & otel.TraceFlags.SAMPLED)) return undefined;
  return { traceparent: `00-${traceId}-${spanId}-01`, tracestate: traceState?.serialize() || undefined };
}
