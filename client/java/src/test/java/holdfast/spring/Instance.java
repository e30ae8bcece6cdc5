package holdfast.spring;

import holdfast.client.FakeNode;
import java.io.Serializable;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cache.Cache;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.Caching;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.MapPropertySource;
import org.springframework.transaction.support.TransactionTemplate;

/** One instance of a service, with a client of its own. */
record Instance(AnnotationConfigApplicationContext context) implements AutoCloseable {
    record Celsius(double degrees) {}

    record Fahrenheit(double degrees) {}

    record Line(String item) implements Serializable {}

    record Cart(List<Line> lines) implements Serializable {}

    @EnableAutoConfiguration
    @EnableCaching
    @Import({Readers.class, Writers.class, Shop.Transactions.class})
    static class Service {}

    @Lazy
    static class Readers {
        @Cacheable(cacheNames = "weather", key = "#p0", sync = true)
        public List<Celsius> celsius(String key, double degrees) {
            return List.of(new Celsius(degrees));
        }

        @Cacheable(cacheNames = "weather", key = "#p0")
        public List<Fahrenheit> fahrenheit(String key, double degrees) {
            return List.of(new Fahrenheit(degrees));
        }

        @Cacheable(cacheNames = "names", key = "#p0")
        public String name(Object key, Supplier<String> row) {
            return row.get();
        }

        @Cacheable(cacheNames = "names", key = "#p0", sync = true)
        public String syncName(Object key, Supplier<String> row) {
            return row.get();
        }

        @Cacheable(cacheNames = "names", key = "#p0", cacheManager = "cacheManager")
        public String throughManager(Object key, Supplier<String> row) {
            return row.get();
        }
    }

    static class Writers {
        @CachePut("names")
        public String rename(String key) {
            return "put";
        }

        @CachePut("unread")
        public String unread(String key) {
            return "put";
        }

        @CachePut("readings")
        public Celsius measure(String key) {
            return new Celsius(20);
        }

        @Caching(evict = {@CacheEvict({"names", "weather"}), @CacheEvict("unread")})
        public void evict(String key) {}

        @CacheEvict(
                cacheNames = {"names", "weather"},
                key = "#p0")
        public CompletableFuture<String> evictLater(String key, CompletableFuture<String> result) {
            return result;
        }

        @CacheEvict(cacheNames = "names", key = "#p0", beforeInvocation = true)
        public void evictBefore(String key, Runnable write) {
            write.run();
        }
    }

    static Instance start(FakeNode node, Map<String, String> given, Class<?>... beans) {
        var properties = new HashMap<String, Object>();
        properties.putAll(Map.of("holdfast.endpoints", node.endpoint(), "holdfast.cache-defaults.ttl", "1h"));
        given.forEach((name, value) -> properties.put("holdfast." + name, value));
        var context = new AnnotationConfigApplicationContext();
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
        context.register(Service.class);
        for (var bean : beans) context.register(bean);
        context.refresh();
        return new Instance(context);
    }

    HoldfastCacheManager manager() {
        return context.getBean(HoldfastCacheManager.class);
    }

    Cache cache(String name) {
        return manager().getCache(name);
    }

    Readers readers() {
        return context.getBean(Readers.class);
    }

    Writers writers() {
        return context.getBean(Writers.class);
    }

    TransactionTemplate transactions() {
        return new TransactionTemplate(context.getBean(Shop.Transactions.class));
    }

    @Override
    public void close() {
        context.close();
    }
}
