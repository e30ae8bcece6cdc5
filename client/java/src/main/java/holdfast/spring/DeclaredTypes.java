package holdfast.spring;

import com.github.benmanes.caffeine.cache.Cache;
import com.github.benmanes.caffeine.cache.Caffeine;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;

/** The types with which this process's methods have read one cache. Plain JSON does not tell its own type. */
final class DeclaredTypes {
    private static final int KEYS_MAX = 10_000;

    private final Map<String, ValueType> byName = new ConcurrentHashMap<>();
    private final Cache<String, ValueType> byKey =
            Caffeine.newBuilder().maximumSize(KEYS_MAX).build();

    /** Refuses a method if another one has read the key as another type. */
    void claim(String key, ValueType type) {
        if (type.method() == null) return;
        byName.computeIfAbsent(type.name(), name -> type.withoutMethod());
        var first = byKey.get(key, unclaimed -> type);
        if (first.name().equals(type.name())) return;
        var message =
                "%s and %s use the same key of one cache for the types %s and %s: give them different caches or keys";
        throw new IllegalStateException(message.formatted(first.method(), type.method(), first.name(), type.name()));
    }

    /** The type with which a method has used the key, or else the only one of the cache. */
    Optional<ValueType> of(String key) {
        var ofKey = Optional.ofNullable(byKey.getIfPresent(key)).map(ValueType::withoutMethod);
        return ofKey.or(() -> byName.values().stream().findAny().filter(type -> byName.size() == 1));
    }
}
