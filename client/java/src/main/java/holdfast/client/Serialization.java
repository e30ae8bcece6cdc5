package holdfast.client;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.io.InvalidClassException;
import java.io.NotSerializableException;
import java.io.ObjectInputFilter;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.io.ObjectStreamClass;
import java.io.OutputStream;
import java.io.Serializable;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Java serialization that resolves only {@link ValueClasses} and the classes of values which it has written, and only
 * with the same fields.
 */
final class Serialization {
    static final ByteString MAGIC = ByteString.copyFrom(new byte[] {(byte) 0xac, (byte) 0xed});

    private static final ObjectInputFilter LIMITS =
            ObjectInputFilter.Config.createFilter("maxdepth=500;maxarray=" + 2 * Operations.VALUE_BYTES_MAX);
    private static final String ANY_TYPE = Object.class.getTypeName();

    /** Stands for an Optional, which is not Serializable. Stored values have its name. */
    private record StoredOptional(Object value) implements Serializable {
        private Object readResolve() {
            return Optional.ofNullable(value);
        }
    }

    final ValueClasses named = new ValueClasses();

    private final Map<String, Class<?>> written = new ConcurrentHashMap<>();

    Serialization() {
        named.add(StoredOptional.class);
    }

    /**
     * Writes the name of the declared type, and then the value.
     *
     * @param whyNotJson is part of the message if the value is refused
     * @param check gets the names of the value's classes that only this process could read, and may throw
     */
    ByteString write(Object value, Type type, String whyNotJson, Consumer<SortedSet<String>> check) {
        var classes = new HashMap<String, Class<?>>();
        var output = ByteString.newOutput();
        String problem;
        try {
            try (var stream = new Writer(output, classes)) {
                stream.writeUTF(type.getTypeName());
                stream.writeObject(value);
            }
            var path = new Comparison().difference(value, read(output.toByteString(), type, classes::get));
            problem = path.map(place -> "value" + place + " differs").orElse(null);
        } catch (IOException | ClassNotFoundException | RuntimeException | StackOverflowError failure) {
            problem = described(failure);
        }
        if (problem == null) {
            check.accept(unnamedOf(classes.keySet()));
            written.putAll(classes);
            return output.toByteString();
        }
        var message = "%s. Java serialization fails too (%s): it needs Serializable parts, and no lazy ones";
        throw new UncacheableValueException(message.formatted(whyNotJson, problem), null);
    }

    Object read(ByteString bytes, Type type) {
        try {
            return read(bytes, type, this::find);
        } catch (InvalidClassException refusal) {
            throw new IllegalArgumentException(refusal.getMessage(), refusal);
        } catch (IOException | ClassNotFoundException failure) {
            throw new IllegalArgumentException(described(failure));
        }
    }

    private Class<?> find(String name) {
        var known = written.get(name);
        return known == null ? named.find(name) : known;
    }

    private SortedSet<String> unnamedOf(Set<String> names) {
        var unnamed = new TreeSet<>(names);
        unnamed.removeIf(name -> named.find(name) != null);
        return unnamed;
    }

    /** Only these two have messages that name a class and cannot quote the value. */
    private static String described(Throwable failure) {
        boolean namesClass = failure instanceof NotSerializableException || failure instanceof InvalidClassException;
        if (!namesClass) return failure.getClass().getName();
        return failure.toString().lines().findFirst().orElseThrow(); // Extended debug information follows.
    }

    private static Object read(ByteString bytes, Type type, Function<String, Class<?>> classes)
            throws IOException, ClassNotFoundException {
        try (var stream = new Reader(bytes, classes)) {
            var declared = stream.readUTF();
            // Without the name of a generic type, nothing would tell a list of one class from a list of another.
            boolean fits = declared.equals(type.getTypeName())
                    || type == Object.class
                    || (ANY_TYPE.equals(declared) && !(type instanceof ParameterizedType));
            if (!fits) throw new InvalidClassException(declared, "it is not the declared type");
            var value = stream.readObject();
            stream.checkSuperclasses();
            var wanted = type instanceof ParameterizedType generic ? generic.getRawType() : type;
            if (wanted instanceof Class<?> raw && !raw.isPrimitive()) return raw.cast(value);
            return value;
        }
    }

    private static final class Writer extends ObjectOutputStream {
        private final Map<String, Class<?>> classes;

        Writer(OutputStream output, Map<String, Class<?>> classes) throws IOException {
            super(output);
            this.classes = classes;
            enableReplaceObject(true);
        }

        @Override
        protected void annotateClass(Class<?> type) {
            classes.put(type.getName(), type);
        }

        /** Hibernate's collections would bring their snapshots and the state of their session along. */
        @Override
        protected Object replaceObject(Object part) throws NotSerializableException {
            if (part instanceof Optional<?> optional) return new StoredOptional(optional.orElse(null));
            if (!CollectionKinds.isOfHibernate(part)) return part;
            if (CollectionKinds.isLazy(part)) throw new NotSerializableException("a lazy association is not loaded");
            return switch (part) {
                case SortedSet<?> set -> new TreeSet<>(set);
                case SortedMap<?, ?> map -> new TreeMap<>(map);
                case Set<?> set -> new LinkedHashSet<>(set);
                case Map<?, ?> map -> new LinkedHashMap<>(map);
                case Collection<?> items -> new ArrayList<>(items);
                default -> part;
            };
        }
    }

    private static final class Reader extends ObjectInputStream {
        private final Function<String, Class<?>> classes;
        private final Set<Class<?>> resolved = new HashSet<>();

        Reader(ByteString bytes, Function<String, Class<?>> classes) throws IOException {
            super(bytes.newInput());
            this.classes = classes;
            setObjectInputFilter(ObjectInputFilter.merge(LIMITS, getObjectInputFilter()));
        }

        /** With a fixed serialVersionUID, Java would leave a new field at null or zero. */
        @Override
        protected Class<?> resolveClass(ObjectStreamClass stored) throws InvalidClassException {
            var type = classes.apply(stored.getName());
            if (type == null) throw new InvalidClassException(stored.getName(), "it is not a named class");
            var fields = ObjectStreamClass.lookupAny(type).getFields();
            if (!Arrays.toString(fields).equals(Arrays.toString(stored.getFields()))) {
                throw new InvalidClassException(stored.getName(), "its fields have changed");
            }
            resolved.add(type);
            return type;
        }

        @Override
        protected Class<?> resolveProxyClass(String[] interfaces) throws InvalidClassException {
            throw new InvalidClassException("a proxy is not cached");
        }

        void checkSuperclasses() throws InvalidClassException {
            for (var type : resolved) {
                var parent = type.getSuperclass();
                boolean hasParent = parent != null && Serializable.class.isAssignableFrom(parent);
                if (hasParent && !resolved.contains(parent)) {
                    throw new InvalidClassException(type.getName(), "it has a new superclass");
                }
            }
        }
    }
}
