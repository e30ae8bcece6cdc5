package holdfast.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.beans.BeansException;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.cache.annotation.AnnotationCacheOperationSource;
import org.springframework.cache.interceptor.AbstractCacheInvoker;
import org.springframework.cache.interceptor.CacheOperation;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Finds the cached methods of all beans, so that an instance knows them before it has called them. It creates no bean. */
final class AnnotatedMethods {
    interface Visitor {
        void visit(CacheOperation operation, Method method, Class<?> targetClass);
    }

    private static final String INTERCEPTORS = AbstractCacheInvoker.class.getPackageName();

    private final ConfigurableListableBeanFactory beans;
    private final Set<Class<?>> visited = ConcurrentHashMap.newKeySet();

    AnnotatedMethods(ConfigurableListableBeanFactory beans) {
        this.beans = beans;
    }

    /** Whether Spring calls the cache for an annotation. It is slow, and only needed if another resolver is in between. */
    static boolean isCaller() {
        var nearest = StackWalker.getInstance()
                .walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                        .filter(name -> name.startsWith(INTERCEPTORS))
                        .findFirst());
        return nearest.filter(AbstractCacheInvoker.class.getName()::equals).isPresent();
    }

    /** Visits the classes that it has not seen yet. Some are known only when their beans exist. */
    void visitNew(Visitor visitor) {
        for (var name : beans.getBeanNamesForType(Object.class, true, false)) {
            try {
                classesOf(name).forEach(each -> visit(each, visitor));
            } catch (BeansException | IllegalStateException | TypeNotPresentException | LinkageError unusable) {
                // Spring reports this itself if the bean is ever used.
                System.getLogger("holdfast").log(System.Logger.Level.DEBUG, "The bean " + name + " is skipped.");
            }
        }
    }

    private List<Class<?>> classesOf(String bean) {
        var type = beans.getType(bean, false);
        if (type == null) return List.of();
        if (!Proxy.isProxyClass(type)) return List.of(ClassUtils.getUserClass(type));
        var target = AutoProxyUtils.determineTargetClass(beans, bean);
        return target == null || Proxy.isProxyClass(target) ? List.of(type.getInterfaces()) : List.of(target);
    }

    private void visit(Class<?> type, Visitor visitor) {
        if (visited.contains(type)) return;
        var source = new AnnotationCacheOperationSource(false);
        var methods = type.isInterface()
                ? type.getMethods()
                : ReflectionUtils.getUniqueDeclaredMethods(type, ReflectionUtils.USER_DECLARED_METHODS);
        for (var method : methods) {
            var operations = source.getCacheOperations(method, type);
            if (operations != null) operations.forEach(operation -> visitor.visit(operation, method, type));
        }
        visited.add(type); // Only now may another thread skip it.
    }
}
