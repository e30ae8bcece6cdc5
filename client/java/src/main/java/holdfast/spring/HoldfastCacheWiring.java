package holdfast.spring;

import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.cache.CacheManager;
import org.springframework.cache.interceptor.BeanFactoryCacheOperationSourceAdvisor;
import org.springframework.cache.interceptor.CacheAspectSupport;
import org.springframework.cache.interceptor.CacheInterceptor;
import org.springframework.cache.interceptor.SimpleCacheResolver;

/**
 * Lets a {@link HoldfastCacheManager} learn the types of annotated methods, and when transactions begin. It is not a
 * CachingConfigurer, because an application can have only one of those.
 */
public final class HoldfastCacheWiring implements InitializingBean {
    private final ListableBeanFactory beans;

    public HoldfastCacheWiring(ListableBeanFactory beans) {
        this.beans = beans;
    }

    @Override
    public void afterPropertiesSet() {
        for (var aspect : beans.getBeansOfType(CacheAspectSupport.class).values()) {
            beans.getBeanProvider(HoldfastCacheManager.class)
                    .forEach(each -> each.errorHandler = aspect::getErrorHandler);
            if (managerOf(aspect) instanceof HoldfastCacheManager manager) {
                manager.errorHandler = aspect::getErrorHandler;
                aspect.setCacheResolver(manager);
            }
        }
        if (beans.getBeanNamesForType(HoldfastCacheManager.class).length > 0) holdBackFailures();
        if (TransactionWork.HAS_SPRING_TX) TransactionHooks.install(beans);
    }

    private void holdBackFailures() {
        for (var advisor : beans.getBeansOfType(BeanFactoryCacheOperationSourceAdvisor.class)
                .values()) {
            if (advisor.getAdvice() instanceof CacheInterceptor own) advisor.setAdvice(new InvocationFailures(own));
        }
    }

    /** Returns null if the application has a resolver of its own. */
    private CacheManager managerOf(CacheAspectSupport aspect) {
        var resolver = aspect.getCacheResolver();
        if (resolver == null) return beans.getBeanProvider(CacheManager.class).getIfUnique();
        return resolver.getClass() == SimpleCacheResolver.class
                ? ((SimpleCacheResolver) resolver).getCacheManager()
                : null;
    }
}
