package holdfast.client;

import static java.lang.System.Logger.Level.WARNING;

import io.opentelemetry.api.common.Attributes;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;

/** The spans, metrics and warnings of one {@link LoadingCache}. */
final class CacheTelemetry {
    private static final long WARNING_PAUSE_MS = 60_000;

    private final Telemetry telemetry;
    private final String prefix;
    private final Attributes attributes;
    private final Map<CacheRead.Outcome, Attributes> byOutcome = new HashMap<>();
    private final AtomicLong nextWarning = new AtomicLong();
    private final AtomicBoolean hasWarnedOfValue = new AtomicBoolean();

    CacheTelemetry(Telemetry telemetry, String prefix) {
        this.telemetry = telemetry;
        this.prefix = prefix;
        attributes = telemetry.with(Telemetry.PREFIX, prefix);
        for (var outcome : CacheRead.Outcome.values()) {
            var name = outcome.name().toLowerCase(Locale.ROOT);
            byOutcome.put(
                    outcome, attributes.toBuilder().put(Telemetry.RESULT, name).build());
        }
    }

    void count(CacheRead<?> read) {
        telemetry.cacheRequests.add(1, byOutcome.get(read.outcome));
    }

    void observeRead(CacheRead<?> read, Runnable work) {
        var span = telemetry
                .tracer
                .spanBuilder("holdfast.get_or_load")
                .setAllAttributes(attributes)
                .startSpan();
        try (var ignored = span.makeCurrent()) {
            work.run();
        } catch (RuntimeException | Error error) {
            Observation.markFailed(span, Observation.typeOf(error));
            throw error;
        } finally {
            count(read);
            span.setAllAttributes(byOutcome.get(read.outcome)).end();
        }
    }

    void observeLoader(Runnable loader) {
        var span = telemetry
                .tracer
                .spanBuilder("holdfast.loader")
                .setAllAttributes(attributes)
                .startSpan();
        var observation = new Observation(span, telemetry.loadDurations, attributes);
        String errorType = null;
        try (var ignored = span.makeCurrent()) {
            loader.run();
        } catch (RuntimeException | Error error) {
            errorType = Observation.typeOf(error);
            throw error;
        } finally {
            observation.end(errorType);
        }
    }

    /** Logs at most once a minute. */
    void warn(String problem) {
        long due = nextWarning.get();
        if (Clock.nowMs() >= due && nextWarning.compareAndSet(due, Clock.nowMs() + WARNING_PAUSE_MS)) {
            log(problem);
        }
    }

    /** Logs once, because the cause is in the program. */
    void warnOfValue(String loggedKey, RuntimeException ofCodec) {
        var why = ofCodec instanceof UncacheableValueException
                ? ofCodec.getMessage()
                : "its codec throws " + ofCodec.getClass().getName() + ": convert the value, or use another Codec";
        if (!hasWarnedOfValue.getAndSet(true)) log("the value of " + loggedKey + " is not cached: " + why);
    }

    private void log(String problem) {
        Log.LOGGER.log(WARNING, "In the cache with the prefix \"" + prefix + "\", " + problem);
    }
}
