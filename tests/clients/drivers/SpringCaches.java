import holdfast.client.Holdfast;
import holdfast.client.JsonCodec;
import holdfast.spring.HoldfastCacheManager;
import holdfast.spring.HoldfastProperties;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;
import org.springframework.cache.annotation.AnnotationCacheOperationSource;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.interceptor.CacheInterceptor;

/** Sets up Spring's cache "rows" for the Java driver, from properties and annotations as in an application. */
final class SpringCaches {
    static final String NAME = "rows";
    private static final Map<String, String> PROPERTIES = Map.of(
            "prefix", "prefix",
            "ttl_ms", "ttl",
            "absent_ttl_ms", "absent-ttl",
            "store_puts", "store-puts",
            "confirm_invalidations", "confirm-invalidations");

    public static class Methods {
        @Cacheable(cacheNames = NAME, key = "#p0", sync = true)
        public Optional<Samples.Holder> optional(String key, Callable<Optional<Samples.Holder>> body) {
            return run(body);
        }

        @Cacheable(cacheNames = NAME, key = "#p0", sync = true)
        public Samples.Holder nullable(String key, Callable<Samples.Holder> body) {
            return run(body);
        }

        @Cacheable(cacheNames = NAME, key = "#p0")
        public RowCache.Row plain(String key, Callable<RowCache.Row> body) {
            return run(body);
        }

        private static <T> T run(Callable<T> body) {
            try {
                return body.call();
            } catch (RuntimeException unchecked) {
                throw unchecked;
            } catch (Exception checked) {
                throw new CompletionException(checked);
            }
        }
    }

    private SpringCaches() {}

    static HoldfastCacheManager manager(Holdfast<?, ?> client, Driver request) {
        var lead = "holdfast.caches." + NAME + ".";
        var given = new HashMap<>(Map.of(lead + "ttl", "1h"));
        PROPERTIES.forEach((field, property) -> {
            if (request.has(field)) given.put(lead + property, request.text(field));
        });
        var binder = new Binder(new MapConfigurationPropertySource(given));
        var properties = binder.bind("holdfast", HoldfastProperties.class).get();
        return new HoldfastCacheManager(client, properties, JsonCodec::ofType);
    }

    static Methods methods(HoldfastCacheManager manager) {
        var interceptor = new CacheInterceptor();
        interceptor.setCacheOperationSource(new AnnotationCacheOperationSource());
        interceptor.setCacheResolver(manager);
        interceptor.afterSingletonsInstantiated();
        var proxies = new ProxyFactory(new Methods());
        proxies.addAdvice(interceptor);
        return (Methods) proxies.getProxy();
    }
}
