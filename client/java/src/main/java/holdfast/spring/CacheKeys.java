package holdfast.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Turns Spring's keys into text that is the same in every process. A single value is its plain text, as in the other
 * languages. Arguments, lists and records have brackets around quoted parts, so that their parts cannot run together.
 */
final class CacheKeys {
    private static final String OPENERS = "([{\"";
    private static final Set<Class<?>> SCALARS = Set.of(
            String.class,
            Character.class,
            Boolean.class,
            Byte.class,
            Short.class,
            Integer.class,
            Long.class,
            Float.class,
            Double.class,
            BigInteger.class,
            BigDecimal.class,
            UUID.class,
            Locale.class);
    /** Spring Data's classes that are treated like records. */
    private static final Pattern PAGING =
            Pattern.compile("org\\.springframework\\.data\\.domain\\.(PageRequest|Unpaged|Sort|Sort\\$Order)");
    /** SimpleKey has no accessor, and its text is the same for ("a, b", "c") and ("a", "b, c"). */
    private static final Field ARGUMENTS = ReflectionUtils.findField(SimpleKey.class, "params");

    private CacheKeys() {}

    static String textOf(Object key) {
        var text = scalar(key);
        boolean isPlain = text != null && !text.isEmpty() && OPENERS.indexOf(text.charAt(0)) < 0;
        return isPlain ? text : part(key);
    }

    /** Returns null unless the key is a single value. */
    private static String scalar(Object key) {
        if (key instanceof Enum<?> constant) return constant.name();
        boolean isScalar = SCALARS.contains(key.getClass())
                || "java.time".equals(key.getClass().getPackageName());
        return isScalar && !key.getClass().isArray() ? key.toString() : null;
    }

    private static String part(Object key) {
        if (key == null) return "null";
        var text = scalar(key);
        if (text != null) return key instanceof Number || key instanceof Boolean ? text : quoted(text);
        if (key instanceof SimpleKey) return joined("(", Stream.of((Object[]) read(ARGUMENTS, key)), ")");
        if (key instanceof List<?> list) return joined("[", list.stream(), "]");
        if (key.getClass().isArray()) return joined("[", Stream.of(ObjectUtils.toObjectArray(key)), "]");
        if (key instanceof Set<?> set)
            return set.stream().map(CacheKeys::part).sorted().collect(Collectors.joining(",", "{", "}"));
        if (key instanceof Record || PAGING.matcher(key.getClass().getName()).matches()) {
            var fields = fieldsOf(key.getClass());
            return joined("{" + key.getClass().getName() + ":", fields.map(field -> read(field, key)), "}");
        }
        throw new IllegalArgumentException("a " + key.getClass().getName()
                + " cannot be a cache key, because its text may differ between processes:"
                + " use strings, numbers, enums, UUIDs, java.time, lists, sets or records, as in key = \"#user.id\"");
    }

    private static Stream<Field> fieldsOf(Class<?> type) {
        if (type.isRecord())
            return Stream.of(type.getRecordComponents())
                    .map(component -> ReflectionUtils.findField(type, component.getName()));
        var fields = new ArrayList<Field>();
        ReflectionUtils.doWithFields(type, fields::add, field -> !Modifier.isStatic(field.getModifiers()));
        return fields.stream().sorted(Comparator.comparing(Field::getName));
    }

    private static String quoted(String text) {
        return "\"" + text.replace("\\", "\\\\").replace("\"", "\\\"") + "\"";
    }

    private static String joined(String opener, Stream<?> parts, String closer) {
        return parts.map(CacheKeys::part).collect(Collectors.joining(",", opener, closer));
    }

    private static Object read(Field field, Object owner) {
        ReflectionUtils.makeAccessible(field);
        return ReflectionUtils.getField(field, owner);
    }
}
