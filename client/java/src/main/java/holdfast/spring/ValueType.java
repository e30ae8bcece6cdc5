package holdfast.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.lang.reflect.Type;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.springframework.aop.support.AopUtils;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.util.ClassUtils;
import org.springframework.util.ObjectUtils;

/**
 * The type of a cache's values. Null and a method's empty Optional are both stored as absence.
 *
 * @param declared lacks the CompletableFuture or Optional around a method's result
 * @param encoded is the type for the codec, which is Object if the declared one has unknown parts
 * @param name of the encoded type
 * @param rawClass of the declared type, and never primitive
 * @param method declares the type, and is null for a use without an annotation
 */
record ValueType(Type declared, Type encoded, String name, Class<?> rawClass, boolean isOptional, Method method) {
    static final ValueType ANY = of(Object.class);

    static ValueType of(Type type) {
        var resolved = ResolvableType.forType(type);
        return new ValueType(type, type, nameOf(resolved), boxed(resolved), false, null);
    }

    static ValueType of(Method called, Class<?> targetClass) {
        // The methods of a JDK proxy, such as a repository, have lost their generic types.
        var method = AopUtils.getMostSpecificMethod(called, Proxy.isProxyClass(targetClass) ? null : targetClass);
        var type = ResolvableType.forType(GenericTypeResolver.resolveType(method.getGenericReturnType(), targetClass));
        if (type.toClass() == CompletableFuture.class) type = type.getGeneric();
        boolean isOptional = type.toClass() == Optional.class;
        if (isOptional) type = type.getGeneric();
        boolean isUnknown = type.hasUnresolvableGenerics() || type.toClass() == Object.class;
        var encoded = isUnknown ? ResolvableType.forClass(Object.class) : type;
        return new ValueType(type.getType(), encoded.getType(), nameOf(encoded), boxed(type), isOptional, method);
    }

    /** A reactive transaction is not bound to a thread, so the adapter could neither see its age nor await its commit. */
    static void refuseReactive(Method method) {
        var type = method.getReturnType();
        if (type == CompletableFuture.class) return;
        if (ReactiveAdapterRegistry.getSharedInstance().getAdapter(type) != null
                || KotlinDetector.isSuspendingFunction(method)) {
            throw new IllegalStateException(
                    "Holdfast cannot cache the reactive method " + method + ": return a value or a CompletableFuture");
        }
    }

    boolean isGeneric() {
        return !(encoded instanceof Class);
    }

    Optional<Object> fromResult(Object result) {
        return Optional.ofNullable(isOptional ? ObjectUtils.unwrapOptional(result) : result);
    }

    Object toResult(Optional<Object> value) {
        return isOptional ? value : value.orElse(null);
    }

    private static String nameOf(ResolvableType type) {
        return type.getType() instanceof Class ? boxed(type).getTypeName() : type.toString();
    }

    private static Class<?> boxed(ResolvableType type) {
        return ClassUtils.resolvePrimitiveIfNecessary(type.toClass());
    }
}
