package holdfast.client;

import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Hashtable;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Properties;
import java.util.Queue;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.PriorityBlockingQueue;

/** What a collection or a map is, apart from its items. */
final class CollectionKinds {
    private static final String OF_HIBERNATE = "org.hibernate.collection.";
    /** Collections from these packages have no fields of the user's, so one may stand in for another of its kind. */
    private static final List<String> PLAIN = List.of(
            "java.util.",
            OF_HIBERNATE,
            "kotlin.collections.",
            "com.google.common.collect.RegularImmutable",
            "com.google.common.collect.SingletonImmutable");

    private static final List<Class<?>> KINDS = List.of(
            Map.class,
            Set.class,
            List.class,
            SortedMap.class,
            SortedSet.class,
            LinkedHashMap.class,
            LinkedHashSet.class,
            IdentityHashMap.class,
            Properties.class);

    private static final List<Class<?>> UNORDERED = List.of(
            HashMap.class,
            HashSet.class,
            Hashtable.class,
            IdentityHashMap.class,
            ConcurrentHashMap.class,
            ConcurrentHashMap.KeySetView.class);

    private CollectionKinds() {}

    static boolean isCollection(Object value) {
        return value instanceof Collection || value instanceof Map;
    }

    static boolean isOfHibernate(Object value) {
        return value.getClass().getName().startsWith(OF_HIBERNATE);
    }

    /** Whether looking at its items would query the database. */
    static boolean isLazy(Object value) {
        try {
            return isOfHibernate(value)
                    && !(boolean) value.getClass().getMethod("wasInitialized").invoke(value);
        } catch (ReflectiveOperationException unknown) {
            return false;
        }
    }

    /** Whether the copy would behave like the value, if both have the same items and comparator. */
    static boolean mayStandIn(Object value, Object copy) {
        if (!isPlain(value) || !isPlain(copy)) return false;
        boolean isQueue = value instanceof Queue && !(value instanceof List);
        if (isQueue) return value.getClass() == copy.getClass();
        if (value instanceof Set != copy instanceof Set) return false;
        return KINDS.stream().allMatch(kind -> !kind.isInstance(value) || kind.isInstance(copy));
    }

    /** Whether a set or a map may promise an order. A view hides whether it does. */
    static boolean mayHaveOrder(Object value) {
        if (value instanceof LinkedHashMap || value instanceof LinkedHashSet) return true;
        boolean isOfFactory = value.getClass().getName().startsWith("java.util.ImmutableCollections");
        return !isOfFactory && UNORDERED.stream().noneMatch(kind -> kind.isInstance(value));
    }

    static Comparator<?> comparatorOf(Object value) {
        return switch (value) {
            case SortedMap<?, ?> map -> map.comparator();
            case PriorityQueue<?> queue -> queue.comparator();
            case PriorityBlockingQueue<?> queue -> queue.comparator();
            case SortedSet<?> set -> set.comparator();
            default -> null;
        };
    }

    static boolean haveTheSameKeys(Map<?, ?> map, Map<?, ?> copy) {
        if (map instanceof Properties with
                && copy instanceof Properties other
                && !with.stringPropertyNames().equals(other.stringPropertyNames())) {
            return false; // These names include the defaults.
        }
        return copy.keySet().equals(map.keySet());
    }

    /** An unmodifiable view hides its comparator, so this tries a key in another case. */
    static boolean treatCaseAlike(Set<?> keys, Set<?> copy) {
        for (var key : keys) {
            if (!(key instanceof String text)) return true;
            for (var other : List.of(text.toUpperCase(Locale.ROOT), text.toLowerCase(Locale.ROOT))) {
                if (!other.equals(text)) return keys.contains(other) == copy.contains(other);
            }
        }
        return true;
    }

    private static boolean isPlain(Object value) {
        return isCollection(value) && PLAIN.stream().anyMatch(value.getClass().getName()::startsWith);
    }
}
