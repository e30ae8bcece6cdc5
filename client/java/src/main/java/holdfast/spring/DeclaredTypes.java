package holdfast.spring;

import com.github.benmanes.caffeine.cache.Cache;
import com.github.benmanes.caffeine.cache.Caffeine;
import holdfast.client.SerializingCodecs;
import java.io.Serializable;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.OffsetDateTime;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;

/** The types that the program has named for one cache: in its methods, in calls, and in value-classes. */
final class DeclaredTypes {
    private static final int KEYS_MAX = 10_000;
    /** Every instance reads the JSON of these, even before it has named them. */
    private static final List<Class<?>> USUAL = List.of(
            String.class,
            Character.class,
            Boolean.class,
            Byte.class,
            Short.class,
            Integer.class,
            Long.class,
            Float.class,
            Double.class,
            BigInteger.class,
            BigDecimal.class,
            UUID.class,
            Date.class,
            Instant.class,
            Duration.class,
            LocalDate.class,
            LocalDateTime.class,
            OffsetDateTime.class,
            byte[].class);

    private record Claim(ValueType type, int keyKinds) {}

    final SerializingCodecs codecs;
    /** Whether a method with Cacheable reads the cache, so that its values can be loaded again. */
    volatile boolean hasLoader;

    private final Map<String, ValueType> ofMethods = new ConcurrentHashMap<>();
    private final Map<Integer, ValueType> byHash = new ConcurrentHashMap<>();
    private final Cache<String, Claim> byKey =
            Caffeine.newBuilder().maximumSize(KEYS_MAX).build();

    DeclaredTypes(SerializingCodecs codecs) {
        this.codecs = codecs;
        USUAL.forEach(type -> add(ValueType.of(type)));
    }

    ValueType add(ValueType type) {
        codecs.name(type.declared());
        byHash.putIfAbsent(Mark.hashOf(type), type);
        if (type.method() != null) ofMethods.putIfAbsent(type.name(), type);
        return type;
    }

    /**
     * Refuses a method if another one has used the key for another type. Returns false if a method has read it for a
     * key of other classes. A {@link Mark} protects values between processes, but absence has none.
     */
    boolean claim(String key, ValueType type, int keyKinds) {
        if (type.method() == null) return true;
        var first = byKey.get(key, unclaimed -> new Claim(type, keyKinds));
        if (!first.type.name().equals(type.name())) {
            var message =
                    "%s and %s use the same key of one cache for the types %s and %s: give them different caches or keys";
            throw new IllegalStateException(
                    message.formatted(first.type.method(), type.method(), first.type.name(), type.name()));
        }
        if (first.keyKinds == keyKinds || keyKinds == Mark.ANY_KEY) return true;
        if (first.keyKinds == Mark.ANY_KEY) byKey.put(key, new Claim(type, keyKinds));
        return first.keyKinds == Mark.ANY_KEY;
    }

    /** The type with which a method has used the key, or else the only one of the cache's methods. */
    Optional<ValueType> ofKey(String key) {
        var claimed = Optional.ofNullable(byKey.getIfPresent(key)).map(Claim::type);
        return claimed.or(() -> only(List.copyOf(ofMethods.values())));
    }

    Optional<ValueType> ofMark(Mark mark) {
        return Optional.ofNullable(byHash.get(mark.type()));
    }

    /** The type under which a value without a declared one is stored, so that the cache's methods can read it. */
    ValueType ofValue(String key, Object value) {
        var ofKey = ofKey(key).filter(type -> type.rawClass().isInstance(value));
        if (ofKey.isPresent()) return ofKey.get();
        var fitting = ofMethods.values().stream().filter(type -> type.rawClass().isInstance(value));
        var named = byHash.values().stream().filter(type -> type.encoded() == value.getClass());
        return only(fitting.toList())
                .or(() -> value instanceof Serializable ? Optional.empty() : named.findAny())
                .orElse(ValueType.ANY);
    }

    private static Optional<ValueType> only(List<ValueType> types) {
        return types.size() == 1 ? Optional.of(types.get(0)) : Optional.empty();
    }
}
