package holdfast.spring;

import com.github.benmanes.caffeine.cache.Cache;
import com.github.benmanes.caffeine.cache.Caffeine;
import com.google.protobuf.ByteString;
import holdfast.client.LoadingCache;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.LongAdder;

/** What all uses of one cache name share. */
final class Region {
    private static final int TICKETS_MAX = 10_000;

    private record Sighting(String key, String ticket) {}

    final String name;
    final String prefix;
    final LoadingCache<ByteString> cache;
    final boolean storesPuts;
    final DeclaredTypes types = new DeclaredTypes();

    final LongAdder hits = new LongAdder();
    final LongAdder misses = new LongAdder();
    final LongAdder removals = new LongAdder();

    private final Set<String> warnings = ConcurrentHashMap.newKeySet();
    private final Cache<Sighting, Long> firstSeen =
            Caffeine.newBuilder().maximumSize(TICKETS_MAX).build();

    Region(String name, String prefix, LoadingCache<ByteString> cache, boolean storesPuts) {
        this.name = name;
        this.prefix = prefix;
        this.cache = cache;
        this.storesPuts = storesPuts;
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
