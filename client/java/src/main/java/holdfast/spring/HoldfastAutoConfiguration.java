package holdfast.spring;

import holdfast.client.Holdfast;
import holdfast.client.JsonCodec;
import io.opentelemetry.api.OpenTelemetry;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.ConfigurationPropertiesBindHandlerAdvisor;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.cache.CacheManager;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;

/** Provides a client and a cache manager, unless the application has its own. */
@AutoConfiguration(beforeName = "org.springframework.boot.cache.autoconfigure.CacheAutoConfiguration")
@Conditional(HoldfastAutoConfiguration.HasCaches.class)
@EnableConfigurationProperties(HoldfastProperties.class)
public final class HoldfastAutoConfiguration {
    @Bean
    static ConfigurationPropertiesBindHandlerAdvisor holdfastCacheNames() {
        return DottedCacheNames::new;
    }

    @Bean
    @Lazy
    @ConditionalOnMissingBean(Holdfast.class)
    Holdfast<String, String> holdfastClient(HoldfastProperties properties, ObjectProvider<OpenTelemetry> telemetry) {
        var builder = properties.clientBuilder();
        telemetry.ifUnique(builder::openTelemetry);
        return builder.connect();
    }

    @Bean
    @Conditional(HasNoCacheType.class)
    @ConditionalOnMissingBean(value = CacheManager.class, name = "cacheResolver")
    HoldfastCacheManager cacheManager(Holdfast<?, ?> client, HoldfastProperties properties) {
        if (!ClassUtils.isPresent(
                "tools.jackson.databind.json.JsonMapper", getClass().getClassLoader())) {
            throw new IllegalStateException(missingJackson(SpringBootVersion.getVersion()));
        }
        return new HoldfastCacheManager(client, properties, JsonCodec::ofType);
    }

    @Bean
    @Lazy(false)
    @ConditionalOnBean(CacheManager.class)
    @ConditionalOnMissingBean
    HoldfastCacheWiring holdfastCacheWiring(ListableBeanFactory beans) {
        return new HoldfastCacheWiring(beans);
    }

    static String missingJackson(String bootVersion) {
        if (!bootVersion.startsWith("3.")) return "Holdfast's caches need Jackson 3: add spring-boot-starter-jackson";
        return "Holdfast's caches need Spring Boot 4 and its Jackson 3, but this is Spring Boot " + bootVersion
                + ": upgrade it, or remove holdfast.caches and holdfast.cache-defaults to use only the client";
    }

    /** An application that only uses the client keeps the caches that it has. */
    static final class HasCaches implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            var binder = Binder.get(context.getEnvironment());
            var anything = Bindable.mapOf(String.class, Object.class);
            return binder.bind("holdfast.caches", anything).isBound()
                    || binder.bind("holdfast.cache-defaults", anything).isBound();
        }
    }

    /** Tests often turn caching off with {@code spring.cache.type=none}. */
    static final class HasNoCacheType implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return !context.getEnvironment().containsProperty("spring.cache.type");
        }
    }
}
