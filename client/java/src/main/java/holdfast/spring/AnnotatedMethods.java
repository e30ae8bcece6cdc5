package holdfast.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.springframework.beans.BeansException;
import org.springframework.beans.factory.ListableBeanFactory;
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

    private final ListableBeanFactory beans;
    private final Set<Class<?>> visited = new HashSet<>();

    AnnotatedMethods(ListableBeanFactory beans) {
        this.beans = beans;
    }

    /** Whether Spring calls the cache for an annotation. It is slow, and only needed if another resolver is in between. */
    static boolean isCaller() {
        var nearest = StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                .filter(name -> name.startsWith(INTERCEPTORS))
                .findFirst());
        return nearest.filter(AbstractCacheInvoker.class.getName()::equals).isPresent();
    }

    /** Visits the classes that it has not seen yet. Some are known only when their beans exist. */
    void visitNew(Visitor visitor) {
        for (var name : beans.getBeanNamesForType(Object.class, true, false)) {
            try {
                var type = beans.getType(name, false);
                if (type != null) classesOf(type).forEach(each -> visit(each, visitor));
            } catch (BeansException | IllegalStateException | TypeNotPresentException | LinkageError unusable) {
                // Spring reports this itself if the bean is ever used.
                System.getLogger("holdfast").log(System.Logger.Level.DEBUG, "The bean " + name + " is skipped.");
            }
        }
    }

    private static List<Class<?>> classesOf(Class<?> type) {
        return Proxy.isProxyClass(type) ? List.of(type.getInterfaces()) : List.of(ClassUtils.getUserClass(type));
    }

    private void visit(Class<?> type, Visitor visitor) {
        if (!visited.add(type)) return;
        var source = new AnnotationCacheOperationSource(false);
        var methods = type.isInterface()
                ? type.getMethods()
                : ReflectionUtils.getUniqueDeclaredMethods(type, ReflectionUtils.USER_DECLARED_METHODS);
        for (var method : methods) {
            var operations = source.getCacheOperations(method, type);
            if (operations != null) operations.forEach(operation -> visitor.visit(operation, method, type));
        }
    }
}
