package holdfast.client;

import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.IdentityHashMap;
import java.util.LinkedList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;

/** Compares a value with its decoded copy, field by field, because equals may be missing or look only at an id. */
final class Comparison {
    static final String HIBERNATE_COLLECTIONS = "org.hibernate.collection.";
    /** Collections from these packages are only their items, so any other such collection may stand in for them. */
    private static final List<String> PLAIN_COLLECTIONS = List.of(
            "java.util.",
            HIBERNATE_COLLECTIONS,
            "kotlin.collections.",
            "com.google.common.collect.RegularImmutable",
            "com.google.common.collect.SingletonImmutable");

    /** The pairs that match, or are still being compared. A cycle ends at them. */
    private final Map<Object, Object> matched = new IdentityHashMap<>();
    /** Their values, in the order in which they were met. */
    private final List<Object> trail = new ArrayList<>();

    /** Returns the path of the first difference, such as ".lines[2].price". */
    @SuppressWarnings("PMD.CompareObjectsWithEquals") // A cycle is recognised by identity.
    Optional<String> difference(Object value, Object copy) {
        if (value == null || copy == null || value == copy) return hereUnless(value == copy);
        if (matched.get(value) == copy) return Optional.empty();
        int start = trail.size();
        matched.put(value, copy);
        trail.add(value);
        var path = inContent(value, copy);
        if (path.isPresent()) { // The pairs inside have assumed that this one matches.
            var assumed = trail.subList(start, trail.size());
            assumed.forEach(matched::remove);
            assumed.clear();
        }
        return path;
    }

    private Optional<String> inContent(Object value, Object copy) {
        if (isPlainCollection(value) && isPlainCollection(copy)) return inItems(value, copy);
        if (value.getClass() != copy.getClass()) return Optional.of(".getClass()");
        if (isCollection(value)) return inItems(value, copy).or(() -> inFields(value, copy));
        if (value instanceof Optional<?> optional)
            return difference(optional.orElse(null), ((Optional<?>) copy).orElse(null));
        if (value instanceof Object[] items) return inArray(items, (Object[]) copy);
        // The JDK's classes have sound equals methods, and fields that only hold what they have computed.
        if (value.getClass().isArray() || value.getClass().getName().startsWith("java."))
            return hereUnless(Objects.deepEquals(value, copy));
        return inFields(value, copy);
    }

    private Optional<String> inItems(Object value, Object copy) {
        if (difference(comparatorOf(value), comparatorOf(copy)).isPresent()) return Optional.of(".comparator()");
        if (value instanceof Map<?, ?> map && copy instanceof Map<?, ?> other) return inMap(map, other);
        if (value instanceof Set<?> set && copy instanceof Set<?> other) return inSet(set, other);
        if (value instanceof Collection<?> items && copy instanceof Collection<?> other) {
            boolean isSameKind = !(value instanceof Set || copy instanceof Set);
            if (isSameKind) return inArray(items.toArray(), other.toArray());
        }
        return Optional.of(".getClass()");
    }

    /** An unmodifiable view hides its comparator, so this tries whether both ignore case. */
    private static boolean findTheSame(Set<?> keys, Set<?> copy) {
        for (var key : keys) {
            if (!(key instanceof String text)) return true;
            for (var other : List.of(text.toUpperCase(Locale.ROOT), text.toLowerCase(Locale.ROOT))) {
                if (!other.equals(text)) return keys.contains(other) == copy.contains(other);
            }
        }
        return true;
    }

    /** The path leaves out the key, which may be personal data. */
    private Optional<String> inMap(Map<?, ?> map, Map<?, ?> copy) {
        boolean hasSameKeys = copy.keySet().equals(map.keySet()) && findTheSame(map.keySet(), copy.keySet());
        if (!hasSameKeys) return Optional.of(".keySet()");
        for (var entry : map.entrySet()) {
            var path = difference(entry.getValue(), copy.get(entry.getKey()));
            if (path.isPresent()) return Optional.of("[*]" + path.get());
        }
        return Optional.empty();
    }

    private Optional<String> inSet(Set<?> set, Set<?> copy) {
        var unmatched = new LinkedList<Object>(copy);
        for (var item : set) {
            if (!removeMatch(item, unmatched)) return Optional.of("[*]");
        }
        return hereUnless(unmatched.isEmpty() && findTheSame(set, copy));
    }

    private boolean removeMatch(Object item, List<Object> candidates) {
        for (var rest = candidates.iterator(); rest.hasNext(); ) {
            if (difference(item, rest.next()).isEmpty()) {
                rest.remove();
                return true;
            }
        }
        return false;
    }

    private Optional<String> inArray(Object[] items, Object[] copy) {
        if (items.length != copy.length) return Optional.of(".size()");
        for (int index = 0; index < items.length; index++) {
            var path = difference(items[index], copy[index]);
            if (path.isPresent()) return Optional.of("[" + index + "]" + path.get());
        }
        return Optional.empty();
    }

    private Optional<String> inFields(Object value, Object copy) {
        for (Class<?> type = value.getClass(); type != null; type = type.getSuperclass()) {
            if (isCollection(value) && type.getName().startsWith("java.")) break; // These fields hold the items.
            for (var field : type.getDeclaredFields()) {
                if (Modifier.isStatic(field.getModifiers()) || Modifier.isTransient(field.getModifiers())) continue;
                field.trySetAccessible();
                try {
                    var path = difference(field.get(value), field.get(copy));
                    if (path.isPresent()) return Optional.of("." + field.getName() + path.get());
                } catch (IllegalAccessException ofClosedModule) {
                    return hereUnless(value.equals(copy));
                }
            }
        }
        return Optional.empty();
    }

    private static boolean isCollection(Object value) {
        return value instanceof Collection || value instanceof Map;
    }

    private static boolean isPlainCollection(Object value) {
        return isCollection(value)
                && PLAIN_COLLECTIONS.stream().anyMatch(value.getClass().getName()::startsWith);
    }

    private static Comparator<?> comparatorOf(Object value) {
        if (value instanceof SortedMap<?, ?> map) return map.comparator();
        return value instanceof SortedSet<?> set ? set.comparator() : null;
    }

    private static Optional<String> hereUnless(boolean isSame) {
        return isSame ? Optional.empty() : Optional.of("");
    }
}
