package holdfast.spring;

import holdfast.client.Codec;
import holdfast.client.Holdfast;
import holdfast.client.SerializingCodecs;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.interceptor.BasicOperation;
import org.springframework.cache.interceptor.CacheErrorHandler;
import org.springframework.cache.interceptor.CacheEvictOperation;
import org.springframework.cache.interceptor.CacheOperationInvocationContext;
import org.springframework.cache.interceptor.CachePutOperation;
import org.springframework.cache.interceptor.CacheResolver;
import org.springframework.cache.interceptor.CacheableOperation;
import org.springframework.cache.interceptor.SimpleCacheErrorHandler;

/**
 * Spring's caches in Holdfast. It is also a CacheResolver, because only a resolver learns the type that a method
 * declares. Without Spring Boot, declare a {@link HoldfastCacheWiring} beside it.
 */
public class HoldfastCacheManager implements CacheManager, CacheResolver, BeanFactoryAware, SmartInitializingSingleton {
    /** The client's default timeout, which is longer than an election. */
    private static final Duration PATIENCE = Duration.ofSeconds(5);

    private record Use(BasicOperation operation, Method method, Class<?> targetClass) {}

    private record Resolved(ValueType type, List<Region> regions) {}

    final Holdfast<?, ?> client;
    final HoldfastProperties properties;
    /** Gets the failures of annotations that come after their commit. */
    volatile Supplier<CacheErrorHandler> errorHandler = SimpleCacheErrorHandler::new;

    private final Patience patience;
    private final Function<Type, Codec<Object>> codecs;
    private final Map<String, Region> regions = new ConcurrentHashMap<>();
    /** By the names of caches, some of which may never be used, or belong to another manager. */
    private final Map<String, DeclaredTypes> declared = new ConcurrentHashMap<>();

    private final Map<Use, Resolved> resolved = new ConcurrentHashMap<>();
    private final List<Consumer<Region>> observers = new ArrayList<>();
    /** Null unless the manager is a bean. */
    private AnnotatedMethods methods;

    /** @param codecs gives the codec for a declared type, as {@code JsonCodec::ofType} does: see {@link SerializingCodecs} */
    public HoldfastCacheManager(
            Holdfast<?, ?> client, HoldfastProperties properties, Function<Type, Codec<Object>> codecs) {
        this.client = client;
        this.properties = properties;
        this.codecs = codecs;
        patience = new Patience(Objects.requireNonNullElse(properties.timeout(), PATIENCE));
        properties.caches().keySet().forEach(this::region);
    }

    @Override
    public void setBeanFactory(BeanFactory beans) {
        if (!(beans instanceof ConfigurableListableBeanFactory listable)) return;
        methods = new AnnotatedMethods(listable);
        methods.visitNew(this::declare);
    }

    @Override
    public void afterSingletonsInstantiated() {
        if (methods != null) methods.visitNew(this::declare);
    }

    /** This view uses the types that the cache's methods declare. Other values must be Serializable, or of a named class. */
    @Override
    public Cache getCache(String name) {
        return new HoldfastCache(region(name), ValueType.ANY);
    }

    /** A view whose values have this type. */
    public Cache getCache(String name, Type type) {
        var region = region(name);
        return new HoldfastCache(region, region.named(type));
    }

    @Override
    public Collection<String> getCacheNames() {
        return Set.copyOf(regions.keySet());
    }

    /** Clears every cache, even if one of them fails. */
    @Override
    public void resetCaches() {
        var failures = new LateFailures();
        for (var name : getCacheNames()) failures.add(getCache(name)::clear);
        failures.report();
    }

    /** Whether an eviction of the key has failed and is being retried, so that others may still read the old value. */
    public boolean isEvictionPending(String name, Object key) {
        var cache = region(name).cache;
        try {
            return cache.isInvalidationPending(CacheKeys.textOf(key));
        } catch (CacheKeys.UnfitKeyException neverCached) {
            return false;
        }
    }

    @Override
    public Collection<? extends Cache> resolveCaches(CacheOperationInvocationContext<?> context) {
        var use = new Use(
                context.getOperation(), context.getMethod(), AopProxyUtils.ultimateTargetClass(context.getTarget()));
        var known = resolved.get(use);
        if (known == null) known = resolve(use);
        var failures = use.operation instanceof CacheableOperation ? null : InvocationFailures.ofThisCall();
        var caches = new ArrayList<Cache>(known.regions.size());
        for (var region : known.regions) caches.add(new InvocationCache(region, known.type, failures, errorHandler));
        return caches;
    }

    /** Shows the observer each cache that exists, and each that is created later. */
    synchronized void observe(Consumer<Region> observer) {
        observers.add(observer);
        regions.values().forEach(observer);
    }

    private Resolved resolve(Use use) {
        ValueType.refuseReactive(use.method);
        // A lazy bean may have shown only an interface until now, and a put must know the methods beside it.
        if (methods != null && use.operation instanceof CachePutOperation) methods.visitNew(this::declare);
        var type = declare(use.operation, use.method, use.targetClass);
        var regionsOfUse = use.operation.getCacheNames().stream().map(this::region);
        var result = new Resolved(type, regionsOfUse.toList());
        resolved.put(use, result);
        return result;
    }

    /** Tells the operation's caches of a method, and returns the type of its values. */
    private ValueType declare(BasicOperation operation, Method method, Class<?> targetClass) {
        if (operation instanceof CacheEvictOperation) return ValueType.ANY;
        var type = ValueType.of(method, targetClass);
        for (var name : operation.getCacheNames()) {
            typesOf(name).add(type);
            if (operation instanceof CacheableOperation) typesOf(name).hasLoader = true;
        }
        return type;
    }

    private DeclaredTypes typesOf(String name) {
        return declared.computeIfAbsent(name, unknown -> new DeclaredTypes(new SerializingCodecs(codecs)));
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
        var region = new Region(name, properties, client, typesOf(name), patience);
        regions.put(name, region);
        observers.forEach(observer -> observer.accept(region));
        return region;
    }
}
