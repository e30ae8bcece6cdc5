package holdfast.spring;

import com.google.protobuf.ByteString;
import holdfast.client.Codec;
import holdfast.client.SerializingCodecs;
import java.io.InvalidClassException;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;

/** Converts the values of one cache to bytes with a {@link Mark}, and back. An application's own codec gets no mark. */
final class StoredValues {
    private record Format(Codec<Object> codec, boolean hasMarks) {}

    private final String name;
    private final DeclaredTypes types;
    private final Map<String, Format> formats = new ConcurrentHashMap<>();

    StoredValues(String name, DeclaredTypes types) {
        this.name = name;
        this.types = types;
    }

    /** The codec for a caller that can load the value. Only methods tell the classes of keys apart. */
    Codec<Object> forLoader(CacheKey key, ValueType type) {
        int keyKinds = type.method() == null ? Mark.ANY_KEY : key.kinds();
        return new Codec<>(
                value -> encodeLoaded(key.text(), type, keyKinds, value),
                bytes -> decodeForLoader(key.text(), type, keyKinds, bytes));
    }

    /** Encodes a value that nobody can load again, and throws unless every instance could read it. */
    ByteString encodePut(String key, ValueType type, Object value) {
        Function<ValueType, ByteString> encoder = as -> types.codecs.encodeForAll(as.encoded(), value, this::refusal);
        return encode(key, type, Mark.ANY_KEY, value, encoder);
    }

    /**
     * Decodes a value for a caller that cannot load it. It has the type that its writer has declared, if that is known.
     *
     * @param loggedKey names the key in an error, whose cause is left out, because it may quote the value
     */
    Object decodeStored(String key, ValueType expected, ByteString bytes, Function<String, String> loggedKey) {
        try {
            var mark = formatOf(expected).hasMarks ? Mark.in(bytes) : null;
            if (mark == null) return decode(orOfKey(key, expected, bytes), bytes, false);
            if (mark.type() == Mark.hashOf(expected)) return decode(expected, bytes, true);
            return decode(writersType(mark, bytes), bytes, true);
        } catch (RuntimeException failure) {
            var why = failure.getCause() instanceof InvalidClassException ofClass
                    ? ofClass.getMessage()
                    : "its type is unknown here, or is not " + expected.name();
            var message = "the value of %s cannot be read (%s): name its class in holdfast.caches.%s.value-classes or"
                    + " its type in getCache(name, type), or evict it";
            throw new IllegalStateException(message.formatted(loggedKey.apply(key), why, name));
        }
    }

    private ByteString encodeLoaded(String key, ValueType type, int keyKinds, Object value) {
        Function<ValueType, ByteString> encoder =
                as -> formatOf(as).codec.encode().apply(value);
        return encode(key, type, keyKinds, value, encoder);
    }

    private ByteString encode(
            String key, ValueType declared, int keyKinds, Object value, Function<ValueType, ByteString> encoder) {
        boolean isDeclared = declared != ValueType.ANY && declared.rawClass().isInstance(value);
        var type = isDeclared ? declared : types.ofValue(key, value);
        var bytes = encoder.apply(type);
        // Only JSON has checked that the items of a list have the type which was guessed for them.
        if (!isDeclared && type.isGeneric() && SerializingCodecs.isSerialized(bytes)) {
            type = ValueType.ANY;
            bytes = encoder.apply(type);
        }
        return formatOf(type).hasMarks ? new Mark(Mark.hashOf(type), keyKinds).appendTo(bytes) : bytes;
    }

    private Object decodeForLoader(String key, ValueType wanted, int keyKinds, ByteString bytes) {
        var mark = formatOf(wanted).hasMarks ? Mark.in(bytes) : null;
        if (mark == null) return checked(wanted, decode(orOfKey(key, wanted, bytes), bytes, false));
        boolean mayBeOfOtherKey = keyKinds != Mark.ANY_KEY && mark.keyKinds() != Mark.ANY_KEY;
        if (mayBeOfOtherKey && mark.keyKinds() != keyKinds)
            throw new IllegalStateException("the value was loaded for a key of other classes");
        // Like a loading cache, a view with a type takes any JSON that fits it.
        boolean isView = wanted.method() == null && wanted != ValueType.ANY;
        if (isView || mark.type() == Mark.hashOf(wanted)) return checked(wanted, decode(wanted, bytes, true));
        if (mayBeOfOtherKey || wanted.isGeneric())
            throw new IllegalStateException("the value was stored for another type");
        return checked(wanted, decode(writersType(mark, bytes), bytes, true));
    }

    /** Java serialization tells its own classes, and JSON without a mark has the type of the cache's methods. */
    private ValueType orOfKey(String key, ValueType expected, ByteString bytes) {
        if (expected.method() != null || expected.isGeneric() || SerializingCodecs.isSerialized(bytes)) return expected;
        return types.ofKey(key)
                .filter(type -> expected.rawClass().isAssignableFrom(type.rawClass()))
                .orElse(expected);
    }

    private ValueType writersType(Mark mark, ByteString bytes) {
        return SerializingCodecs.isSerialized(bytes)
                ? ValueType.ANY
                : types.ofMark(mark).orElseThrow();
    }

    private Object decode(ValueType type, ByteString bytes, boolean hasMark) {
        var value = hasMark ? bytes.substring(0, bytes.size() - Mark.BYTES) : bytes;
        return formatOf(type).codec.decode().apply(value);
    }

    private static Object checked(ValueType wanted, Object value) {
        return wanted.rawClass().cast(value);
    }

    private Format formatOf(ValueType type) {
        var known = formats.get(type.name());
        if (known != null) return known;
        var format = new Format(types.codecs.apply(type.encoded()), types.codecs.allowsPadding(type.encoded()));
        formats.put(type.name(), format);
        return format;
    }

    private RuntimeException refusal(Set<String> unnamed) {
        var message = "other instances could not read this value: add %s to holdfast.caches.%s.value-classes";
        var classes =
                unnamed.stream().map(each -> each.replaceAll("^\\[+L|;$", "")).distinct();
        return new IllegalArgumentException(message.formatted(String.join(", ", classes.toList()), name));
    }
}
