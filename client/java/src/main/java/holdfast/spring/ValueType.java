package holdfast.spring;

import holdfast.client.Codec;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.util.ClassUtils;
import org.springframework.util.ObjectUtils;

/**
 * How the results of a method are stored. Null and an empty Optional are both stored as absence.
 *
 * @param codec converts the declared type, without a CompletableFuture or an Optional around it
 * @param name of that type
 * @param rawClass of that type
 * @param method declares the type, and is null for a read without an annotation
 */
record ValueType(Codec<Object> codec, boolean isOptional, String name, Class<?> rawClass, Method method) {
    static ValueType of(Type type, Function<Type, Codec<Object>> codecs) {
        var rawClass = ResolvableType.forType(type).toClass();
        return new ValueType(codecs.apply(type), false, type.getTypeName(), rawClass, null);
    }

    static ValueType of(Method method, Class<?> targetClass, Function<Type, Codec<Object>> codecs) {
        var type = ResolvableType.forType(GenericTypeResolver.resolveType(method.getGenericReturnType(), targetClass));
        if (type.toClass() == CompletableFuture.class) type = type.getGeneric();
        boolean isOptional = type.toClass() == Optional.class;
        if (isOptional) type = type.getGeneric();
        if (type.hasUnresolvableGenerics() || type.toClass() == Object.class)
            type = ResolvableType.forClass(Object.class);
        var name = type.hasGenerics()
                ? type.toString()
                : ClassUtils.resolvePrimitiveIfNecessary(type.toClass()).getTypeName();
        return new ValueType(codecs.apply(type.getType()), isOptional, name, type.toClass(), method);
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

    static Optional<Object> fromResult(Object result) {
        return Optional.ofNullable(ObjectUtils.unwrapOptional(result));
    }

    Object toResult(Optional<Object> value) {
        return isOptional ? value : value.orElse(null);
    }

    ValueType withoutMethod() {
        return new ValueType(codec, false, name, rawClass, null);
    }
}
