package holdfast.spring;

import holdfast.client.Builder;
import holdfast.client.CacheBuilder;
import holdfast.client.Holdfast;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.ConstructorBinding;
import org.springframework.util.unit.DataSize;

/**
 * The properties under {@code holdfast}. Each may be null, and then has the default of {@link Builder}.
 *
 * @param cacheDefaults apply to all caches. Their prefix comes before that of each cache.
 * @param caches by their names
 */
@ConfigurationProperties("holdfast")
public record HoldfastProperties(
        List<String> endpoints,
        String namespace,
        Duration timeout,
        Duration outageTimeout,
        String apiToken,
        Tls tls,
        NearCache nearCache,
        Cache cacheDefaults,
        Map<String, Cache> caches) {
    /** The paths of PEM files, and the name in the nodes' certificates: see {@link Builder.Tls}. */
    public record Tls(String ca, String cert, String key, String serverName) {
        Builder.Tls files() {
            return new Builder.Tls(path(ca), path(cert), path(key), serverName);
        }

        private static Path path(String text) {
            return text == null || text.isEmpty() ? null : Path.of(text);
        }
    }

    /** @param prefixes are held in addition to those of the listed caches that have a staleness */
    public record NearCache(List<String> prefixes, DataSize maxSize, boolean receiveValues) {}

    /**
     * See {@link CacheBuilder}. The prefix defaults to the cache's name and a slash.
     *
     * @param storePuts makes put, putIfAbsent and CachePut store their values, although those may be old rows. If
     *     it is false, they evict.
     * @param valueClasses may be read from Java serialization, with the classes of their fields
     * @param confirmInvalidations is false if evictions and puts shall neither wait nor throw in an outage
     */
    public record Cache(
            String prefix,
            Duration ttl,
            Duration absentTtl,
            Double jitter,
            Duration maxStaleness,
            Integer maxBypassLoads,
            Boolean storePuts,
            List<Class<?>> valueClasses,
            Boolean confirmInvalidations) {
        private static final Cache UNSET = new Cache(null, null, null, null, null, null);

        @ConstructorBinding
        public Cache {}

        /** A cache without the settings value-classes and confirm-invalidations. */
        public Cache(
                String prefix,
                Duration ttl,
                Duration absentTtl,
                Double jitter,
                Duration maxStaleness,
                Integer maxBypassLoads,
                Boolean storePuts) {
            this(prefix, ttl, absentTtl, jitter, maxStaleness, maxBypassLoads, storePuts, null, null);
        }

        /** The same without store-puts. */
        public Cache(
                String prefix,
                Duration ttl,
                Duration absentTtl,
                Double jitter,
                Duration maxStaleness,
                Integer maxBypassLoads) {
            this(prefix, ttl, absentTtl, jitter, maxStaleness, maxBypassLoads, null);
        }
    }

    public HoldfastProperties {
        nearCache = Objects.requireNonNullElse(nearCache, new NearCache(null, null, false));
        cacheDefaults = Objects.requireNonNullElse(cacheDefaults, Cache.UNSET);
        caches = caches == null ? Map.of() : Map.copyOf(caches);
    }

    /** Begins a client with these properties. */
    public Builder clientBuilder() {
        var builder = Holdfast.builder().nearCacheReceivesValues(nearCache.receiveValues);
        if (endpoints != null && !endpoints.isEmpty()) builder.endpoints(endpoints.toArray(String[]::new));
        if (namespace != null) builder.namespace(namespace);
        if (timeout != null) builder.timeout(timeout);
        if (outageTimeout != null) builder.outageTimeout(outageTimeout);
        if (apiToken != null && !apiToken.isEmpty()) builder.apiToken(() -> apiToken);
        if (tls != null && !Builder.Tls.SYSTEM.equals(tls.files())) builder.tls(tls.files());
        if (nearCache.maxSize != null) builder.nearCacheMaxBytes(nearCache.maxSize.toBytes());
        var prefixes = nearPrefixes();
        return prefixes.isEmpty() ? builder : builder.nearCache(prefixes.toArray(String[]::new));
    }

    /** Leaves out the credentials. */
    @Override
    public String toString() {
        return "HoldfastProperties[namespace=" + namespace + ", caches=" + caches + "]";
    }

    String prefixOf(String name) {
        var own = caches.getOrDefault(name, Cache.UNSET).prefix;
        return commonPrefix() + Objects.requireNonNullElse(own, name + "/");
    }

    HoldfastProperties withCaches(Map<String, Cache> others) {
        return new HoldfastProperties(
                endpoints, namespace, timeout, outageTimeout, apiToken, tls, nearCache, cacheDefaults, others);
    }

    Optional<Boolean> storesPuts(String name) {
        return setting(name, Cache::storePuts);
    }

    boolean confirmsInvalidations(String name) {
        return setting(name, Cache::confirmInvalidations).orElse(true);
    }

    /** The cache's own, and those of all caches. */
    List<Class<?>> valueClassesOf(String name) {
        return Stream.of(cacheDefaults, caches.getOrDefault(name, Cache.UNSET))
                .map(Cache::valueClasses)
                .filter(Objects::nonNull)
                .flatMap(List::stream)
                .toList();
    }

    Duration ttlOf(String name) {
        var missing = "the cache \"%1$s\" has no TTL: set holdfast.caches.%1$s.ttl or holdfast.cache-defaults.ttl";
        return limit(name, Cache::ttl).orElseThrow(() -> new IllegalArgumentException(missing.formatted(name)));
    }

    Optional<Duration> absentTtlOf(String name) {
        return limit(name, Cache::absentTtl);
    }

    CacheBuilder cacheBuilder(Holdfast<?, ?> client, String name) {
        var builder = client.cache(prefixOf(name), ttlOf(name));
        absentTtlOf(name).ifPresent(builder::absentTtl);
        setting(name, Cache::jitter).ifPresent(builder::jitter);
        setting(name, Cache::maxStaleness).ifPresent(builder::maxStaleness);
        setting(name, Cache::maxBypassLoads).ifPresent(builder::maxBypassLoads);
        return builder;
    }

    private List<String> nearPrefixes() {
        var prefixes = new ArrayList<>(Objects.requireNonNullElse(nearCache.prefixes, List.<String>of()));
        if (allowsStaleness(cacheDefaults)) prefixes.add(commonPrefix());
        caches.forEach((name, cache) -> {
            if (allowsStaleness(cache)) prefixes.add(prefixOf(name));
        });
        return prefixes;
    }

    private String commonPrefix() {
        return Objects.requireNonNullElse(cacheDefaults.prefix, "");
    }

    private static boolean allowsStaleness(Cache cache) {
        return cache.maxStaleness != null && !cache.maxStaleness.isZero();
    }

    /**
     * A property's name loses characters such as ":", and an environment variable also its case. So for a cache that
     * has no properties under its exact name, the times of similar names are limits too.
     */
    private Optional<Duration> limit(String name, Function<Cache, Duration> field) {
        if (caches.containsKey(name)) return setting(name, field);
        var similar = caches.keySet().stream().filter(other -> lettersOf(other).equals(lettersOf(name)));
        return Stream.concat(similar.map(caches::get), Stream.of(cacheDefaults))
                .map(field)
                .filter(Objects::nonNull)
                .min(Comparator.naturalOrder());
    }

    private static String lettersOf(String name) {
        return name.replaceAll("[^\\p{L}\\p{N}]", "").toLowerCase(Locale.ROOT);
    }

    private <T> Optional<T> setting(String name, Function<Cache, T> field) {
        return Optional.ofNullable(caches.get(name))
                .map(field)
                .or(() -> Optional.of(cacheDefaults).map(field));
    }
}
