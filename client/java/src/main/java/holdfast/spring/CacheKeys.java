package holdfast.spring;

import java.lang.reflect.Field;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.Currency;
import java.util.Date;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.Spliterator;
import java.util.UUID;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Turns Spring's keys into text that is the same in every process. A single value is its plain text, as in the other
 * languages. All other keys have brackets around quoted parts, so that their parts cannot run together.
 */
final class CacheKeys {
    /** Equal keys might not have the same text, or different ones might. */
    static final class UnfitKeyException extends IllegalArgumentException {
        private static final long serialVersionUID = 1;

        UnfitKeyException(Class<?> type, String why) {
            super("a " + type.getName() + " cannot be a cache key, because " + why
                    + ": use a record, or name its parts, as in key = \"#user.id\"");
        }
    }

    private static final int DEPTH_MAX = 100;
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
            Locale.class,
            Currency.class);
    private static final Comparator<CacheKey> ORDER =
            Comparator.comparing(CacheKey::text).thenComparingInt(CacheKey::kinds);
    /** SimpleKey has no accessor, and its text is the same for ("a, b", "c") and ("a", "b, c"). */
    private static final Field ARGUMENTS = ReflectionUtils.findField(SimpleKey.class, "params");

    private CacheKeys() {}

    static CacheKey of(Object key) {
        var text = scalar(key);
        boolean isPlain = text != null && !text.isEmpty() && OPENERS.indexOf(text.charAt(0)) < 0;
        return isPlain ? new CacheKey(text, kindOf(key)) : part(key, 0);
    }

    static String textOf(Object key) {
        return of(key).text();
    }

    /** Returns null unless the key is a single value. */
    private static String scalar(Object key) {
        if (key instanceof String || key instanceof Character) return wellFormed(key.toString());
        if (key instanceof Enum<?> constant) return constant.name();
        if (key instanceof Class<?> type) return type.getName();
        boolean isScalar = SCALARS.contains(key.getClass())
                || "java.time".equals(key.getClass().getPackageName());
        return isScalar && !key.getClass().isArray() ? key.toString() : null;
    }

    private static CacheKey part(Object key, int depth) {
        if (key == null) return new CacheKey("null", 0);
        if (depth > DEPTH_MAX) throw new UnfitKeyException(key.getClass(), "it contains itself");
        var text = scalar(key);
        if (text == null) return composite(key, depth + 1);
        return new CacheKey(key instanceof Number || key instanceof Boolean ? text : quoted(text), kindOf(key));
    }

    private static CacheKey composite(Object key, int depth) {
        var type = key.getClass();
        if (key instanceof SimpleKey) {
            var arguments = (Object[]) KeyFields.read(ARGUMENTS, key);
            return joined("(", parts(Arrays.asList(arguments), depth), ")", 0);
        }
        if (key instanceof List<?> list) return joined("[", parts(list, depth), "]", 0);
        if (type.isArray())
            return joined("[", parts(Arrays.asList(ObjectUtils.toObjectArray(key)), depth), "]", kindOf(key));
        if (key instanceof Set<?> set) return ofSet("{", parts(set, depth), set);
        if (key instanceof Record || !type.getName().startsWith("java.") && !(key instanceof Map))
            return joined("{" + type.getName() + ":", parts(KeyFields.valuesOf(key), depth), "}", 0);
        if (key instanceof Map<?, ?> map && !(key instanceof IdentityHashMap))
            return ofSet("{java.util.Map:", entries(map, depth), map.keySet());
        if (key instanceof Optional<?> optional)
            return joined("{java.util.Optional:", parts(optional.stream().toList(), depth), "}", 0);
        if (key instanceof Date date)
            return joined("{java.util.Date:", parts(List.of(instantOf(date)), depth), "}", kindOf(key));
        if (key instanceof Collection<?> items) return joined("[", parts(items, depth), "]", kindOf(key));
        throw new UnfitKeyException(type, "its text may differ between processes");
    }

    /** Only a Timestamp has nanoseconds, and the other dates of java.sql refuse toInstant. */
    private static Instant instantOf(Date date) {
        boolean hasNanos = "java.sql.Timestamp".equals(date.getClass().getName());
        return hasNanos ? date.toInstant() : Instant.ofEpochMilli(date.getTime());
    }

    private static List<CacheKey> parts(Collection<?> items, int depth) {
        var parts = new ArrayList<CacheKey>(items.size());
        for (var item : items) parts.add(part(item, depth));
        return parts;
    }

    private static List<CacheKey> entries(Map<?, ?> map, int depth) {
        var entries = new ArrayList<CacheKey>(map.size());
        map.forEach((name, value) -> entries.add(joined("(", parts(Arrays.asList(name, value), depth), ")", 0)));
        return entries;
    }

    /** Equal sets have one text, so that they evict each other. If a set has an order, its kind tells that. */
    private static CacheKey ofSet(String opener, List<CacheKey> parts, Set<?> set) {
        var sorted = new ArrayList<>(parts);
        sorted.sort(ORDER);
        boolean hasOwnOrder = !sorted.equals(parts) && set.spliterator().hasCharacteristics(Spliterator.ORDERED);
        int kind = hasOwnOrder ? joined(opener, parts, "}", 0).text().hashCode() : 0;
        return joined(opener, sorted, "}", kind);
    }

    private static CacheKey joined(String opener, List<CacheKey> parts, String closer, int ownKind) {
        var text = new StringBuilder(opener);
        int kinds = ownKind + opener.hashCode();
        for (var part : parts) {
            if (text.length() > opener.length()) text.append(',');
            text.append(part.text());
            kinds = 1_000_003 * kinds + part.kinds();
        }
        return new CacheKey(text.append(closer).toString(), kinds);
    }

    private static int kindOf(Object key) {
        var type = key instanceof Enum<?> constant ? constant.getDeclaringClass() : key.getClass();
        return type.getName().hashCode();
    }

    private static String wellFormed(String text) {
        for (int at = 0; at < text.length(); at++) {
            if (!Character.isSurrogate(text.charAt(at))) continue;
            if (StandardCharsets.UTF_8.newEncoder().canEncode(text)) return text;
            throw new UnfitKeyException(String.class, "it has half a surrogate pair");
        }
        return text;
    }

    private static String quoted(String text) {
        return "\"" + text.replace("\\", "\\\\").replace("\"", "\\\"") + "\"";
    }
}
