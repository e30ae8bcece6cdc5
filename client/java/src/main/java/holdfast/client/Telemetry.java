package holdfast.client;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.metrics.BatchCallback;
import io.opentelemetry.api.metrics.DoubleHistogram;
import io.opentelemetry.api.metrics.LongCounter;
import io.opentelemetry.api.metrics.Meter;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.Tracer;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** A client's instruments. Their names are listed in docs/reference/telemetry.md. */
final class Telemetry {
    static final AttributeKey<String> RESULT = AttributeKey.stringKey("holdfast.cache.result");
    static final AttributeKey<String> PREFIX = AttributeKey.stringKey("holdfast.cache.prefix");
    private static final String SCOPE = "holdfast";
    private static final List<Double> BUCKETS = List.of(0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0);

    /** It is built once for each kind of call, because that costs more than recording a call. */
    private record Description(String spanName, Attributes attributes) {}

    final Tracer tracer;
    final DoubleHistogram loadDurations;
    final LongCounter cacheRequests;

    private final Meter meter;
    private final Attributes common;
    private final DoubleHistogram callDurations;
    private final Map<String, Description> descriptions = new ConcurrentHashMap<>();
    private final BatchCallback observer;

    Telemetry(Settings settings, NearCache near, Invalidations invalidations) {
        tracer = settings.telemetry().getTracer(SCOPE);
        meter = settings.telemetry().getMeter(SCOPE);
        common = Attributes.of(AttributeKey.stringKey("db.namespace"), settings.namespace());
        callDurations = histogram("db.client.operation.duration");
        loadDurations = histogram("holdfast.cache.load.duration");
        cacheRequests = meter.counterBuilder("holdfast.cache.requests").build();
        observer = observe(near, invalidations);
    }

    /** Avoids {@code GlobalOpenTelemetry.get}, after which the application could no longer register its SDK. */
    static OpenTelemetry global() {
        try {
            return GlobalOpenTelemetry.getOrNoop();
        } catch (NoSuchMethodError olderApi) {
            return OpenTelemetry.noop();
        }
    }

    Observation startCall(String name) {
        var call = descriptions.computeIfAbsent(name, this::describe);
        var span =
                tracer.spanBuilder(call.spanName).setSpanKind(SpanKind.CLIENT).setAllAttributes(call.attributes);
        return new Observation(span.startSpan(), callDurations, call.attributes);
    }

    Attributes with(AttributeKey<String> key, String value) {
        return common.toBuilder().put(key, value).build();
    }

    void close() {
        observer.close();
    }

    private Description describe(String name) {
        var attributes = common.toBuilder().put("db.system.name", "holdfast").put("db.operation.name", name);
        return new Description("holdfast." + name, attributes.build());
    }

    private DoubleHistogram histogram(String name) {
        return meter.histogramBuilder(name)
                .setUnit("s")
                .setExplicitBucketBoundariesAdvice(BUCKETS)
                .build();
    }

    private BatchCallback observe(NearCache near, Invalidations invalidations) {
        var pending = meter.upDownCounterBuilder("holdfast.cache.pending_invalidations")
                .buildObserver();
        var requests = meter.counterBuilder("holdfast.near_cache.requests").buildObserver();
        var size = meter.upDownCounterBuilder("holdfast.near_cache.size")
                .setUnit("By")
                .buildObserver();
        var proofAge =
                meter.gaugeBuilder("holdfast.near_cache.proof_age").setUnit("s").buildObserver();
        Runnable measure = () -> {
            pending.record(invalidations.count(), common);
            if (near.watches.isEmpty()) return;
            requests.record(near.hits.sum(), with(RESULT, "hit"));
            requests.record(near.misses.sum(), with(RESULT, "miss"));
            size.record(near.bytes(), common);
            for (var watch : near.watches) {
                var proof = watch.proof;
                if (proof == null || proof.provenAt == null) continue;
                proofAge.record(Moment.now().msSince(proof.provenAt) / 1e3, with(PREFIX, watch.prefix.toStringUtf8()));
            }
        };
        return meter.batchCallback(measure, pending, requests, size, proofAge);
    }
}
