import com.fasterxml.jackson.annotation.JsonIgnore;
import com.google.gson.JsonObject;
import holdfast.client.Holdfast;
import holdfast.client.JsonCodec;
import holdfast.client.LoadingCache;
import java.io.Serializable;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.cache.Cache;

/** The Java driver's part for the contract of caches: see ../README.md. */
final class Contract {
    private static final Map<String, Class<?>> TYPES =
            Map.of("named", Named.class, "leveled", Leveled.class, "graded", Graded.class, "profile", Profile.class);
    private static final Map<String, Object> CACHES = new ConcurrentHashMap<>();

    record Named(String name) implements Serializable {}

    record Leveled(String name, Integer level) {}

    record Graded(String name, String level) {}

    record Profile(
            String name,
            long id,
            double score,
            List<String> tags,
            Map<String, Integer> limits,
            Instant born,
            Named friend,
            Object extra,
            @JsonIgnore String secret)
            implements Serializable {
        record Collections(List<String> tags, Map<String, Integer> limits, Named friend) {}

        static Profile of(JsonObject row) {
            var given = Driver.JSON.fromJson(row, Collections.class);
            var name = row.get("name").getAsString();
            long id = Long.parseLong(row.get("id").getAsString());
            var kind = row.get("extra").isJsonNull() ? "" : row.get("extra").getAsString();
            Object extra =
                    switch (kind) {
                        case "", "hidden" -> null;
                        case "long" -> id;
                        case "infinity" -> Double.POSITIVE_INFINITY;
                        case "instance" -> new Named(name);
                        case "unserializable" -> new Graded(name, name);
                        default -> kind;
                    };
            return new Profile(
                    name,
                    id,
                    row.get("score").getAsDouble(),
                    given.tags,
                    Map.copyOf(given.limits),
                    Instant.parse(row.get("born").getAsString()),
                    given.friend,
                    extra,
                    "hidden".equals(kind) ? kind : null);
        }
    }

    private Contract() {}

    @SuppressWarnings("unchecked")
    static Map<String, Boolean> cachedCall(Holdfast<?, ?> client, Driver request) {
        var type = TYPES.get(request.text("type"));
        var prefix = request.text("prefix");
        var cache = CACHES.computeIfAbsent(
                request.text("client") + prefix + type,
                id -> request.flag("adapter")
                        ? SpringCaches.manager(client, request).getCache(SpringCaches.NAME, type)
                        : client.cache(prefix, Duration.ofHours(1)).build(JsonCodec.of(type)));
        var row = request.fields().getAsJsonObject("row");
        var hasLoaded = new AtomicBoolean();
        Callable<Object> loader = () -> {
            hasLoaded.set(true);
            return uncached(type, row);
        };
        var name = request.text("name");
        var value = cache instanceof Cache spring
                ? spring.get(name, loader)
                : ((LoadingCache<Object>) cache)
                        .getOrLoad(name, () -> Optional.of(loader.call()))
                        .orElseThrow();
        return Map.of("is_equal", uncached(type, row).equals(value), "has_loaded", hasLoaded.get());
    }

    private static Object uncached(Class<?> type, JsonObject row) {
        return type == Profile.class ? Profile.of(row) : Driver.JSON.fromJson(row, type);
    }
}
