package holdfast.spring;

import holdfast.client.Codec;
import holdfast.client.Holdfast;
import holdfast.client.SerializingCodecs;
import java.lang.reflect.Proxy;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.interceptor.CacheEvictOperation;
import org.springframework.cache.interceptor.CacheOperationInvocationContext;
import org.springframework.cache.interceptor.CacheResolver;
import org.springframework.core.MethodClassKey;

/**
 * Spring's caches in Holdfast. It is also a CacheResolver, because only a resolver learns the type that a method
 * declares. Without Spring Boot, declare a {@link HoldfastCacheWiring} beside it.
 */
public class HoldfastCacheManager implements CacheManager, CacheResolver {
    final Holdfast<?, ?> client;
    final HoldfastProperties properties;

    private final Function<Type, Codec<Object>> codecs;
    private final Map<String, Region> regions = new ConcurrentHashMap<>();
    private final Map<MethodClassKey, ValueType> types = new ConcurrentHashMap<>();
    private final List<Consumer<Region>> observers = new ArrayList<>();

    /** @param codecs gives the codec for a declared type, as {@code JsonCodec::ofType} does: see {@link SerializingCodecs} */
    public HoldfastCacheManager(
            Holdfast<?, ?> client, HoldfastProperties properties, Function<Type, Codec<Object>> codecs) {
        this.client = client;
        this.properties = properties;
        this.codecs = new SerializingCodecs(codecs);
        properties.caches().keySet().forEach(this::region);
    }

    /** This view uses the type that the cache's methods have declared. Without one, values must be Serializable. */
    @Override
    public Cache getCache(String name) {
        return new HoldfastCache(region(name), null, codecs);
    }

    /** A view whose values have this type. */
    public Cache getCache(String name, Type type) {
        return new HoldfastCache(region(name), ValueType.of(type, codecs), codecs);
    }

    @Override
    public Collection<String> getCacheNames() {
        return Set.copyOf(regions.keySet());
    }

    /** Whether an eviction of the key has failed and is being retried, so that others may still read the old value. */
    public boolean isEvictionPending(String name, Object key) {
        return region(name).cache.isInvalidationPending(CacheKeys.textOf(key));
    }

    @Override
    public Collection<? extends Cache> resolveCaches(CacheOperationInvocationContext<?> context) {
        ValueType.refuseReactive(context.getMethod());
        var type = context.getOperation() instanceof CacheEvictOperation ? null : typeOf(context);
        return context.getOperation().getCacheNames().stream()
                .map(name -> new InvocationCache(region(name), type, codecs))
                .toList();
    }

    /** Shows the observer each cache that exists, and each that is created later. */
    synchronized void observe(Consumer<Region> observer) {
        observers.add(observer);
        regions.values().forEach(observer);
    }

    private ValueType typeOf(CacheOperationInvocationContext<?> context) {
        var target = AopProxyUtils.ultimateTargetClass(context.getTarget());
        // The methods of a JDK proxy, such as a repository, have lost their generic types.
        var declaring = Proxy.isProxyClass(target) ? null : target;
        return types.computeIfAbsent(
                new MethodClassKey(context.getMethod(), target),
                key -> ValueType.of(AopUtils.getMostSpecificMethod(context.getMethod(), declaring), target, codecs));
    }

    private Region region(String name) {
        var known = regions.get(name);
        return known == null ? create(name) : known;
    }

    private synchronized Region create(String name) {
        if (regions.containsKey(name)) return regions.get(name);
        var prefix = properties.prefixOf(name);
        for (var other : regions.values()) {
            if (prefix.startsWith(other.prefix) || other.prefix.startsWith(prefix)) {
                var message = "the prefixes \"%s\" and \"%s\" overlap: set holdfast.caches.%s.prefix to another one";
                throw new IllegalArgumentException(message.formatted(prefix, other.prefix, name));
            }
        }
        var cache = properties.cacheBuilder(client, name).build(Codec.BYTES);
        var region = new Region(name, prefix, cache, properties.storesPuts(name));
        regions.put(name, region);
        observers.forEach(observer -> observer.accept(region));
        return region;
    }
}
