package holdfast.client;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;

/** Compares a value with its decoded copy, field by field, because equals may be missing or look only at an id. */
final class Comparison {
    /** Far more than a value of 1 MiB needs, unless its sets have many items that look alike. */
    private static final int STEPS_MAX = 5_000_000;

    /** The pairs that are being compared, at which a cycle ends. */
    private final Map<Object, Object> enclosing = new IdentityHashMap<>();
    /** The pairs that have matched, so that a shared part is compared once. */
    private final Map<Object, Object> matched = new IdentityHashMap<>();
    /** Their values, in order. */
    private final List<Object> trail = new ArrayList<>();

    private int steps;

    /** Returns the path of the first difference, such as ".lines[2].price". */
    @SuppressWarnings("PMD.CompareObjectsWithEquals") // A cycle is recognised by identity.
    Optional<String> difference(Object value, Object copy) {
        if (value == null || copy == null || value == copy) return hereUnless(value == copy);
        if (enclosing.containsKey(value)) return hereUnless(enclosing.get(value) == copy);
        if (matched.get(value) == copy) return Optional.empty();
        steps++;
        if (steps > STEPS_MAX) return Optional.of(", which is too intricate to compare,");
        int start = trail.size();
        enclosing.put(value, copy);
        var path = inContent(value, copy);
        enclosing.remove(value);
        if (path.isEmpty()) {
            matched.put(value, copy);
            trail.add(value);
        } else { // The pairs inside have assumed that this one matches.
            var assumed = trail.subList(start, trail.size());
            assumed.forEach(matched::remove);
            assumed.clear();
        }
        return path;
    }

    private Optional<String> inContent(Object value, Object copy) {
        if (CollectionKinds.isLazy(value)) return Optional.of(", which is lazy and not loaded,");
        if (CollectionKinds.mayStandIn(value, copy)) return inItems(value, copy);
        if (value.getClass() != copy.getClass()) return Optional.of(".getClass()");
        if (CollectionKinds.isCollection(value)) return inItems(value, copy).or(() -> inFields(value, copy));
        if (value instanceof Optional<?> optional)
            return difference(optional.orElse(null), ((Optional<?>) copy).orElse(null));
        if (value instanceof Map.Entry<?, ?> entry && Shape.isOfJdk(value.getClass()))
            return inEntry(entry, (Map.Entry<?, ?>) copy);
        if (value instanceof Object[] items) return inArray(items, (Object[]) copy);
        // The JDK's classes have sound equals methods, and fields that only hold what they have computed.
        if (value.getClass().isArray() || Shape.isOfJdk(value.getClass()))
            return hereUnless(Objects.deepEquals(value, copy));
        return inFields(value, copy);
    }

    private Optional<String> inItems(Object value, Object copy) {
        var ofOrder = difference(CollectionKinds.comparatorOf(value), CollectionKinds.comparatorOf(copy));
        if (ofOrder.isPresent()) return Optional.of(".comparator()");
        if (value instanceof Map<?, ?> map) return inMap(map, (Map<?, ?>) copy);
        if (value instanceof Set<?> set) return inSet(set, (Set<?>) copy, CollectionKinds.mayHaveOrder(set));
        if (!(copy instanceof Collection<?> items)) return Optional.of(".getClass()");
        return inArray(((Collection<?>) value).toArray(), items.toArray());
    }

    /** The path leaves out the key, which may be personal data. */
    private Optional<String> inMap(Map<?, ?> map, Map<?, ?> copy) {
        if (!CollectionKinds.haveTheSameKeys(map, copy)) return Optional.of(".keySet()");
        var ofKeys = inSet(map.keySet(), copy.keySet(), CollectionKinds.mayHaveOrder(map));
        if (ofKeys.isPresent()) return Optional.of(".keySet()" + ofKeys.get());
        for (var entry : map.entrySet()) {
            var path = difference(entry.getValue(), copy.get(entry.getKey()));
            if (path.isPresent()) return Optional.of("[*]" + path.get());
        }
        return Optional.empty();
    }

    private Optional<String> inEntry(Map.Entry<?, ?> entry, Map.Entry<?, ?> copy) {
        return difference(entry.getKey(), copy.getKey()).or(() -> difference(entry.getValue(), copy.getValue()));
    }

    private Optional<String> inSet(Set<?> set, Set<?> copy, boolean hasOrder) {
        var path = hasOrder ? inArray(set.toArray(), copy.toArray()) : inAnyOrder(set, copy);
        return path.or(() -> hereUnless(CollectionKinds.treatCaseAlike(set, copy)));
    }

    private Optional<String> inAnyOrder(Set<?> set, Set<?> copy) {
        if (set.size() != copy.size()) return Optional.of(".size()");
        var unmatched = new HashMap<Integer, List<Object>>();
        for (var item : copy) {
            unmatched.computeIfAbsent(hashOf(item), hash -> new LinkedList<>()).add(item);
        }
        for (var item : set) {
            if (!removeMatch(item, unmatched.getOrDefault(hashOf(item), List.of()))) return Optional.of("[*]");
        }
        return Optional.empty();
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
        var shape = Shape.of(value.getClass());
        for (var field : shape.fields()) {
            var path = difference(read(field, value), read(field, copy));
            if (path.isPresent()) return Optional.of("." + field.getName() + path.get());
        }
        for (var getter : shape.getters()) {
            var path = difference(call(getter, value), call(getter, copy));
            if (path.isPresent()) return Optional.of("." + getter.getName() + "()" + path.get());
        }
        return hereUnless(!shape.needsEquals() || value.equals(copy));
    }

    /** A hash that an item shares with its copy. Its own hashCode may be that of its identity. */
    private static int hashOf(Object item) {
        if (item == null || Shape.isOfJdk(item.getClass()) || item instanceof Enum) return hashOfScalar(item);
        int hash = 0;
        for (var field : Shape.of(item.getClass()).fields()) hash = 31 * hash + hashOfScalar(read(field, item));
        return hash;
    }

    private static int hashOfScalar(Object part) {
        boolean isScalar =
                part instanceof String || part instanceof Number || part instanceof UUID || part instanceof Enum;
        return isScalar ? part.toString().hashCode() : 0;
    }

    private static Object read(Field field, Object owner) {
        try {
            return field.get(owner);
        } catch (IllegalAccessException impossible) {
            throw new IllegalStateException("a shape has only accessible fields", impossible);
        }
    }

    /** Returns the class of the failure if the getter throws, as it may for a copy that lacks the field. */
    private static Object call(Method getter, Object owner) {
        try {
            return getter.invoke(owner);
        } catch (ReflectiveOperationException failure) {
            return failure.getClass();
        }
    }

    private static Optional<String> hereUnless(boolean isSame) {
        return isSame ? Optional.empty() : Optional.of("");
    }
}
