package holdfast.client;

import java.lang.reflect.GenericArrayType;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.lang.reflect.TypeVariable;
import java.lang.reflect.WildcardType;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;

/** The classes that stored bytes may name: the JDK's values and collections, and those that the program has named. */
final class ValueClasses {
    /** Some of these are only the serial forms of others. */
    private static final Pattern OF_JDK = Pattern.compile(String.join(
            "|",
            "java\\.lang\\.(Object|String|Character|Boolean|Number|Byte|Short|Integer|Long|Float|Double|Enum)",
            "java\\.lang\\.(Comparable|CharSequence|String\\$CaseInsensitiveComparator)|java\\.io\\.Serializable",
            "java\\.math\\.\\w+|java\\.time\\.(chrono\\.|temporal\\.|zone\\.)?(?!\\w*Exception)\\w+",
            "java\\.sql\\.(Date|Time|Timestamp)|java\\.net\\.URI|java\\.util\\.(UUID|Date|Locale|Currency|BitSet)",
            "java\\.util\\.(Collection|List|Set|Map|ArrayList|LinkedList|ArrayDeque|PriorityQueue|Vector|Stack)",
            "java\\.util\\.((Hash|LinkedHash|Tree)(Map|Set)|Hashtable|Properties|EnumMap|EnumSet\\$SerializationProxy)",
            "java\\.util\\.(CollSer|Arrays\\$ArrayList|AbstractMap\\$Simple\\w*Entry|Comparators\\$NaturalOrderComparator)",
            "java\\.util\\.Collections\\$(Unmodifiable|Synchronized|Empty|Singleton|Copies|Reverse|SetFromMap)[\\w$]*",
            "java\\.util\\.concurrent\\.(TimeUnit|CopyOnWriteArray(List|Set)|Concurrent(Hash|SkipList|Linked)[\\w$]+)",
            "java\\.util\\.concurrent\\.locks\\.(ReentrantLock[\\w$]*|Abstract(Queued|Ownable)Synchronizer)"));

    private static final Pattern OF_PRIMITIVES = Pattern.compile("\\[[ZBCSIJFD]");

    private final Set<Type> visited = ConcurrentHashMap.newKeySet();
    private final Map<String, Class<?>> byName = new ConcurrentHashMap<>();

    /** Adds the type's classes, with their superclasses, their sealed subclasses and the classes of their fields. */
    synchronized void add(Type type) {
        if (type == null || !visited.add(type)) return;
        if (type instanceof Class<?> named) byName.put(named.getName(), named);
        try {
            partsOf(type).forEach(this::add);
        } catch (TypeNotPresentException | LinkageError missing) { // A library's class may refer to an optional one.
            Log.LOGGER.log(System.Logger.Level.DEBUG, "The fields of " + type.getTypeName() + " are unknown.");
        }
    }

    /** Returns null for any other class, without loading it. */
    Class<?> find(String name) {
        var known = byName.get(name);
        if (known != null) return known;
        if (name.startsWith("[[")) return arrayOf(find(name.substring(1)));
        if (name.startsWith("[L") && name.endsWith(";")) return arrayOf(find(name.substring(2, name.length() - 1)));
        if (!OF_JDK.matcher(name).matches() && !OF_PRIMITIVES.matcher(name).matches()) return null;
        try {
            var ofJdk = Class.forName(name, false, ClassLoader.getPlatformClassLoader());
            byName.put(name, ofJdk);
            return ofJdk;
        } catch (ClassNotFoundException missing) {
            return null;
        }
    }

    private static Class<?> arrayOf(Class<?> component) {
        return component == null ? null : component.arrayType();
    }

    private static List<Type> partsOf(Type type) {
        var parts = new ArrayList<Type>();
        if (type instanceof ParameterizedType generic) {
            parts.add(generic.getRawType());
            Collections.addAll(parts, generic.getActualTypeArguments());
        }
        if (type instanceof GenericArrayType array) parts.add(array.getGenericComponentType());
        if (type instanceof WildcardType wildcard) Collections.addAll(parts, wildcard.getUpperBounds());
        if (type instanceof TypeVariable<?> variable) Collections.addAll(parts, variable.getBounds());
        if (type instanceof Class<?> plain) addPartsOfClass(plain, parts);
        return parts;
    }

    private static void addPartsOfClass(Class<?> type, List<Type> parts) {
        parts.add(type.getComponentType());
        parts.add(type.getGenericSuperclass());
        if (type.getName().startsWith("java.")) return;
        if (type.isSealed()) Collections.addAll(parts, type.getPermittedSubclasses());
        for (var field : type.getDeclaredFields()) {
            int modifiers = field.getModifiers();
            if (!Modifier.isStatic(modifiers) && !Modifier.isTransient(modifiers)) parts.add(field.getGenericType());
        }
    }
}
