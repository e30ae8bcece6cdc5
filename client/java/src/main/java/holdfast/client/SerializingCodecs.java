package holdfast.client;

import com.google.protobuf.ByteString;
import java.lang.reflect.Type;
import java.util.Map;
import java.util.Set;
import java.util.SortedSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Lets a {@link JsonCodec} fall back to Java serialization for a value that does not survive JSON, such as a
 * {@code Page} or an entity. With the type {@code Object}, it always does, because JSON does not tell its own type.
 * Other codecs stay as they are.
 *
 * <p>No class is loaded because stored bytes name it. The codecs decode only the JDK's values and collections, the
 * classes of the types that they were given, and classes that they have encoded before.
 */
public final class SerializingCodecs implements Function<Type, Codec<Object>> {
    private final Function<Type, Codec<Object>> codecs;
    private final Map<Type, Codec<Object>> byType = new ConcurrentHashMap<>();
    private final Serialization serialization = new Serialization();

    /** @param codecs gives the codec for a type, as {@code JsonCodec::ofType} does */
    public SerializingCodecs(Function<Type, Codec<Object>> codecs) {
        this.codecs = codecs;
    }

    @Override
    public Codec<Object> apply(Type type) {
        return byType.computeIfAbsent(type, this::create);
    }

    /** Lets all these codecs decode the classes of a type and of its fields. {@link #apply} does that too. */
    public void name(Type type) {
        serialization.named.add(type);
    }

    /** Whether the type's values are JSON or Java serialization, whose readers both ignore white space at the end. */
    public boolean allowsPadding(Type type) {
        return apply(type).decode() instanceof Decoder;
    }

    /** Whether these are the bytes of Java serialization. */
    public static boolean isSerialized(ByteString bytes) {
        return bytes.startsWith(Serialization.MAGIC);
    }

    /**
     * Encodes a value that other processes must be able to decode.
     *
     * @param refusal gives the exception for a value with classes that nobody has named, from their names
     */
    public ByteString encodeForAll(Type type, Object value, Function<Set<String>, RuntimeException> refusal) {
        if (!(apply(type).decode() instanceof Decoder own))
            return apply(type).encode().apply(value);
        return encode(own.json, type, value, unnamed -> {
            if (!unnamed.isEmpty()) throw refusal.apply(unnamed);
        });
    }

    private Codec<Object> create(Type type) {
        var json = codecs.apply(type);
        if (!(json.decode() instanceof CheckingDecoder)) return json;
        name(type);
        return new Codec<>(value -> encode(json, type, value, unnamed -> {}), new Decoder(json, type, serialization));
    }

    private ByteString encode(Codec<Object> json, Type type, Object value, Consumer<SortedSet<String>> check) {
        if (type == Object.class) return serialization.write(value, type, "its type is not declared", check);
        try {
            return json.encode().apply(value);
        } catch (UncacheableValueException refusal) {
            return serialization.write(value, type, refusal.getMessage(), check);
        }
    }

    private record Decoder(Codec<Object> json, Type type, Serialization serialization)
            implements Function<ByteString, Object> {
        @Override
        public Object apply(ByteString bytes) {
            boolean isJson = type != Object.class && !isSerialized(bytes);
            return isJson ? CheckingDecoder.decodeCached(json, bytes) : serialization.read(bytes, type);
        }
    }
}
