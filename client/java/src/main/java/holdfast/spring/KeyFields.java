package holdfast.spring;

import holdfast.spring.CacheKeys.UnfitKeyException;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.springframework.objenesis.ObjenesisStd;
import org.springframework.util.NumberUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Reads the fields of a key that is an object of the application's. They stand for the key only if its equals compares
 * them all: an entity that is equal by its id would have another text after a change, and its eviction would miss it.
 */
final class KeyFields {
    /** Spring Data's classes that are treated like records. */
    private static final Pattern PAGING =
            Pattern.compile("org\\.springframework\\.data\\.domain\\.(PageRequest|Unpaged|Sort|Sort\\$Order)");

    /** @param isFit whether the fields are known to stand for a key */
    private record Shape(List<Field> fields, AtomicBoolean isFit) {}

    private static final ClassValue<Shape> SHAPES = new ClassValue<>() {
        @Override
        protected Shape computeValue(Class<?> type) {
            boolean isFit = type.isRecord() || PAGING.matcher(type.getName()).matches();
            return new Shape(fieldsOf(type), new AtomicBoolean(isFit));
        }
    };

    private static final ObjenesisStd BLANKS = new ObjenesisStd(false);

    private KeyFields() {}

    static List<Object> valuesOf(Object key) {
        var shape = SHAPES.get(key.getClass());
        if (!shape.isFit.get()) {
            check(key, shape.fields);
            shape.isFit.set(true);
        }
        var values = new ArrayList<>(shape.fields.size());
        for (var field : shape.fields) values.add(read(field, key));
        return values;
    }

    static Object read(Field field, Object owner) {
        ReflectionUtils.makeAccessible(field);
        return ReflectionUtils.getField(field, owner);
    }

    private static List<Field> fieldsOf(Class<?> type) {
        if (type.isRecord())
            return Stream.of(type.getRecordComponents())
                    .map(component -> ReflectionUtils.findField(type, component.getName()))
                    .toList();
        var fields = new ArrayList<Field>();
        ReflectionUtils.doWithFields(type, fields::add, field -> !Modifier.isStatic(field.getModifiers()));
        return fields.stream().sorted(Comparator.comparing(Field::getName)).toList();
    }

    /** Tries equals on copies of the key: one that has the same fields, and one with a change for each field. */
    private static void check(Object key, List<Field> fields) {
        var type = key.getClass();
        boolean hasEquals =
                ReflectionUtils.findMethod(type, "equals", Object.class).getDeclaringClass() != Object.class;
        if (!hasEquals || type.isHidden()) throw new UnfitKeyException(type, "it has no equals method");
        if (!fields.stream().allMatch(Field::trySetAccessible))
            throw new UnfitKeyException(type, "its fields cannot be read");
        if (!isEqual(key, copyOf(key, fields))) throw new UnfitKeyException(type, "it does not equal its copy");
        for (var field : fields) {
            var changed = copyOf(key, fields);
            if (change(field, changed) && isEqual(key, changed))
                throw new UnfitKeyException(type, "its equals ignores the field " + field.getName());
        }
    }

    private static Object copyOf(Object key, List<Field> fields) {
        var copy = BLANKS.newInstance(key.getClass());
        for (var field : fields) ReflectionUtils.setField(field, copy, read(field, key));
        return copy;
    }

    /** Returns false if it knows no other value for the field. */
    private static boolean change(Field field, Object owner) {
        var value = read(field, owner);
        Object other = null;
        if (field.getType().isPrimitive()) other = otherPrimitive(value);
        else if (value == null) other = anyInstance(field.getType());
        ReflectionUtils.setField(field, owner, other);
        return value != null || other != null;
    }

    private static Object otherPrimitive(Object value) {
        if (value instanceof Boolean flag) return !flag;
        if (value instanceof Character letter) return (char) (letter ^ 1);
        var number = (Number) value;
        return NumberUtils.convertNumberToTargetClass(number.doubleValue() == 0 ? 1 : 0, number.getClass());
    }

    /** Returns null if the type has none that is easy to make. */
    private static Object anyInstance(Class<?> type) {
        if (type.isArray()) return Array.newInstance(type.getComponentType(), 1);
        if (type.isEnum()) return Stream.of(type.getEnumConstants()).findFirst().orElse(null);
        if (type.isInterface() && !type.isSealed())
            return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, given) -> {
                throw new UnsupportedOperationException("equals has looked at this field");
            });
        return Modifier.isAbstract(type.getModifiers()) || type == Class.class ? null : BLANKS.newInstance(type);
    }

    /** An exception shows that equals has looked at the changed field. */
    private static boolean isEqual(Object key, Object copy) {
        try {
            return key.equals(copy);
        } catch (RuntimeException ofChange) {
            return false;
        }
    }
}
