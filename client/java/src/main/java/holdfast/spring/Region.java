package holdfast.spring;

import com.github.benmanes.caffeine.cache.Cache;
import com.github.benmanes.caffeine.cache.Caffeine;
import com.google.protobuf.ByteString;
import holdfast.client.Codec;
import holdfast.client.Holdfast;
import holdfast.client.LoadingCache;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.LongAdder;
import org.springframework.cache.Cache.ValueWrapper;
import org.springframework.cache.support.SimpleValueWrapper;

/** What all uses of one cache name share. */
final class Region {
    private static final int TICKETS_MAX = 10_000;

    private record Sighting(String key, String ticket) {}

    final String name;
    final String prefix;
    final LoadingCache<ByteString> cache;
    /** Null until the user has chosen. */
    final Boolean storesPuts;

    final boolean confirms;
    final Duration ttl;
    final Duration ttlOfNull;
    final Patience patience;
    final DeclaredTypes types;
    final StoredValues values;

    final LongAdder hits = new LongAdder();
    final LongAdder misses = new LongAdder();
    final LongAdder removals = new LongAdder();

    private final Map<Type, ValueType> named = new ConcurrentHashMap<>();
    private final Set<String> warnings = ConcurrentHashMap.newKeySet();
    private final Cache<Sighting, Long> firstSeen =
            Caffeine.newBuilder().maximumSize(TICKETS_MAX).build();

    Region(String name, HoldfastProperties properties, Holdfast<?, ?> client, DeclaredTypes types, Patience patience) {
        this.name = name;
        this.types = types;
        this.patience = patience;
        prefix = properties.prefixOf(name);
        storesPuts = properties.storesPuts(name).orElse(null);
        confirms = properties.confirmsInvalidations(name);
        // An Eviction waits by itself, because inside a transaction it must not.
        var builder = properties.cacheBuilder(client, name).confirmInvalidations(false);
        if (confirms && Boolean.TRUE.equals(storesPuts)) builder.awaitElections();
        cache = builder.build(Codec.BYTES);
        ttl = properties.ttlOf(name);
        ttlOfNull = properties.absentTtlOf(name).orElse(ttl);
        values = new StoredValues(name, types);
        properties.valueClassesOf(name).forEach(this::named);
    }

    /** Lets the cache read values of this type. */
    ValueType named(Type type) {
        return named.computeIfAbsent(type, unknown -> types.add(ValueType.of(type)));
    }

    /** Returns null for a key under which nothing is ever stored. */
    CacheKey keyOrNull(Object key) {
        try {
            return CacheKeys.of(key);
        } catch (CacheKeys.UnfitKeyException unfit) {
            warnOnce("calls are not cached: " + unfit.getMessage());
            return null;
        }
    }

    String textOrNull(Object given) {
        var key = keyOrNull(given);
        return key == null ? null : key.text();
    }

    /** Decodes a hit for a caller that cannot load it. */
    ValueWrapper wrapped(String key, ValueType expected, Optional<ByteString> stored) {
        var value = stored.map(bytes -> values.decodeStored(key, expected, bytes, cache::loggedKey));
        return new SimpleValueWrapper(expected.toResult(value));
    }

    UnconfirmedWriteException unconfirmed(String write, String fate) {
        var message =
                "the cluster has not confirmed %s in the cache \"%s\", so others may read the old value. %s. To go on"
                        + " without this error, set holdfast.caches.%2$s.confirm-invalidations=false";
        return new UnconfirmedWriteException(message.formatted(write, name, fate), null);
    }

    /** The System.nanoTime at which a ticket is known to have existed. Nodes repeat it until it is filled or void. */
    long firstSeenAt(String key, String ticket) {
        return firstSeen.get(new Sighting(key, ticket), sighting -> System.nanoTime());
    }

    void warnOnce(String problem) {
        if (warnings.add(problem))
            System.getLogger("holdfast").log(System.Logger.Level.WARNING, "In the cache \"" + name + "\", " + problem);
    }
}
