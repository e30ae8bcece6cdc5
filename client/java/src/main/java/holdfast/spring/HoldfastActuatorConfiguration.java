package holdfast.spring;

import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.Map;
import java.util.concurrent.atomic.LongAdder;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Gives the actuator the metrics and the health of the caches, if the application has those modules. */
@AutoConfiguration(after = HoldfastAutoConfiguration.class)
public final class HoldfastActuatorConfiguration {
    /** The meters have the names and tags of Spring Boot's other caches, so the usual dashboards show them. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    @ConditionalOnBean(HoldfastCacheManager.class)
    static class Metrics {
        @Bean
        MeterBinder holdfastCacheMetrics(Map<String, HoldfastCacheManager> managers) {
            return registry ->
                    managers.forEach((bean, manager) -> manager.observe(region -> bind(registry, bean, region)));
        }

        private static void bind(MeterRegistry registry, String manager, Region region) {
            var tags = Tags.of("cache", region.name, "name", region.name, "cache.manager", manager);
            count(registry, "cache.gets", tags.and("result", "hit"), region.hits);
            count(registry, "cache.gets", tags.and("result", "miss"), region.misses);
            count(registry, "cache.removals", tags, region.removals);
        }

        private static void count(MeterRegistry registry, String name, Tags tags, LongAdder counter) {
            FunctionCounter.builder(name, counter, LongAdder::sum).tags(tags).register(registry);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HealthIndicator.class)
    @ConditionalOnBean(HoldfastCacheManager.class)
    static class Health {
        @Bean
        @ConditionalOnEnabledHealthIndicator("holdfast")
        @ConditionalOnMissingBean(name = "holdfastHealthIndicator")
        HealthIndicator holdfastHealthIndicator(Map<String, HoldfastCacheManager> managers) {
            return new CacheHealth(managers.values());
        }
    }
}
