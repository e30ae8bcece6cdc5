package holdfast.client;

import com.google.protobuf.ByteString;
import java.lang.reflect.Type;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;

/**
 * Lets a {@link JsonCodec} fall back to Java serialization for a value that does not survive JSON, such as a
 * {@code Page} or an entity. With the type {@code Object}, it always does, because JSON does not tell its own type.
 * Other codecs stay as they are.
 *
 * <p>No class is loaded because stored bytes name it. The codecs decode only classes that they have encoded before, so
 * in each process the first value of a class is a miss.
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

    private Codec<Object> create(Type type) {
        var json = codecs.apply(type);
        if (!(json.decode() instanceof CheckingDecoder)) return json;
        return new Codec<>(value -> encode(json, type, value), bytes -> decode(json, type, bytes));
    }

    private ByteString encode(Codec<Object> json, Type type, Object value) {
        if (type == Object.class) return serialization.write(value, type, "its type is not declared");
        try {
            return json.encode().apply(value);
        } catch (UncacheableValueException refusal) {
            return serialization.write(value, type, refusal.getMessage());
        }
    }

    private Object decode(Codec<Object> json, Type type, ByteString bytes) {
        boolean isJson = type != Object.class && !bytes.startsWith(Serialization.MAGIC);
        return isJson ? CheckingDecoder.decodeCached(json, bytes) : serialization.read(bytes, type);
    }
}
