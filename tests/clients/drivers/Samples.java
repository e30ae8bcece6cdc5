import com.fasterxml.jackson.annotation.JsonCreator;
import com.fasterxml.jackson.annotation.JsonValue;
import holdfast.client.Holdfast;
import holdfast.client.JsonCodec;
import holdfast.client.LoadingCache;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import java.util.function.Supplier;

/** The Java driver's samples: loaders whose outcome a cache could change. See ../README.md. */
final class Samples {
    private static final Map<String, Object> CACHES = new ConcurrentHashMap<>();
    private static final Map<String, Function<String, Object>> SAMPLES = Map.of(
            "plain", text -> holding(new LinkedHashMap<>(Map.of(text, text))),
            "secret", text -> Optional.of(new Holder(null, new Secret(text))),
            "Optional.empty", text -> Optional.empty(),
            "null", text -> null,
            "empty", text -> holding(new ArrayList<>(Arrays.asList(0, "", false, null, new ArrayList<>()))),
            "numbers", text -> holding(new ArrayList<>(List.of(1, 1L, 1.0, 1L << 60, BigInteger.ONE, new BigDecimal("1.10")))),
            "ordered", text -> holding(ordered("b", "10", "a", "2")),
            "error", text -> {
                throw new RowException(text);
            },
            "uncacheable", text -> holding(new LinkedHashMap<>(Map.of(text, new Contract.Graded(text, text)))),
            "large", text -> holding(text + "x".repeat(1 << 20)));

    record Secret(String text) implements java.io.Serializable {
        @JsonCreator(mode = JsonCreator.Mode.DELEGATING)
        Secret {}

        @JsonValue
        String hidden() {
            return "***";
        }
    }

    public record Holder(Object content, Secret secret) implements java.io.Serializable {}

    static final class RowException extends RuntimeException {
        RowException(String text) {
            super(text, new ArithmeticException(text));
        }
    }

    private Samples() {}

    static Map<String, Boolean> sampleCall(Holdfast<?, ?> client, Driver request) {
        Supplier<Object> uncached = () -> SAMPLES.get(request.text("sample")).apply(request.text("text"));
        var hasLoaded = new AtomicBoolean();
        var cached = outcome(() -> call(client, request, () -> {
            hasLoaded.set(true);
            return uncached.get();
        }));
        return Map.of("is_equal", cached.equals(outcome(uncached)), "has_loaded", hasLoaded.get());
    }

    /** The caller is a thread that is interrupted. */
    static void abandonedCall(Holdfast<?, ?> client, Driver request) {
        var caller = Thread.currentThread();
        var hasHungUp = new AtomicBoolean();
        Runnable hangUp = () -> {
            LockSupport.parkNanos(request.duration("after_ms").toNanos());
            hasHungUp.set(true);
            caller.interrupt();
        };
        cacheOf(client, request);
        new Thread(hangUp).start();
        try {
            call(client, request, () -> {
                new CountDownLatch(1).await();
                return null;
            });
        } catch (RuntimeException error) {
            if (!hasHungUp.get()) throw error;
        }
    }

    @SuppressWarnings("unchecked")
    private static Object call(Holdfast<?, ?> client, Driver request, Callable<Object> loader) {
        var cache = cacheOf(client, request);
        var name = request.text("name");
        if (!(cache instanceof SpringCaches.Methods methods)) {
            return ((LoadingCache<Holder>) cache).getOrLoad(name, () -> (Optional<Holder>) loader.call());
        }
        if ("null".equals(request.text("sample"))) return methods.nullable(name, () -> (Holder) loader.call());
        return methods.optional(name, () -> (Optional<Holder>) loader.call());
    }

    private static Object cacheOf(Holdfast<?, ?> client, Driver request) {
        var prefix = request.text("prefix");
        var hour = Duration.ofHours(1);
        return CACHES.computeIfAbsent(
                request.text("client") + prefix,
                id -> request.flag("adapter")
                        ? SpringCaches.methods(SpringCaches.manager(client, request))
                        : client.cache(prefix, hour).build(JsonCodec.of(Holder.class)));
    }

    /** What a caller can see of a call. Equality tells the types of numbers apart, and the text shows any order. */
    private static List<Object> outcome(Supplier<Object> call) {
        try {
            var result = call.get();
            return Arrays.asList(result, String.valueOf(result));
        } catch (RowException error) {
            return List.of(error.toString(), String.valueOf(error.getCause()));
        }
    }

    private static Optional<Holder> holding(Object content) {
        return Optional.of(new Holder(content, null));
    }

    private static Map<String, Integer> ordered(String... keys) {
        var map = new LinkedHashMap<String, Integer>();
        for (var key : keys) map.put(key, map.size());
        return map;
    }
}
