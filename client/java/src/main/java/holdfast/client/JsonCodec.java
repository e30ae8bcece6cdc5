package holdfast.client;

import com.google.protobuf.ByteString;
import java.lang.reflect.Type;
import java.util.LinkedHashSet;
import java.util.Optional;
import java.util.Set;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.ObjectReader;
import tools.jackson.databind.ObjectWriter;
import tools.jackson.databind.cfg.DateTimeFeature;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.jsontype.BasicPolymorphicTypeValidator;
import tools.jackson.databind.module.SimpleModule;

/**
 * Codecs for plain JSON, which the other languages read too. Add {@code tools.jackson.core:jackson-databind} to use them.
 * They throw an {@link UncacheableValueException} for a value that does not come back from its JSON unchanged. In a
 * {@link LoadingCache}, stored JSON that lacks a field which the type would write counts as missing.
 */
public final class JsonCodec {
    private static final int PLACE_CHARS_MAX = 300;
    private static final JsonMapper MAPPER = JsonMapper.builder()
            .polymorphicTypeValidator(BasicPolymorphicTypeValidator.builder().build()) // It allows no class name.
            .disable(DateTimeFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
            .addModule(new SimpleModule().addAbstractTypeMapping(Set.class, LinkedHashSet.class)) // It keeps the order.
            .build();

    private JsonCodec() {}

    /** Writes times in ISO 8601, ignores unknown fields, and never creates a class that the JSON names. */
    public static <T> Codec<T> of(Class<T> type) {
        return ofType(type);
    }

    /** The same for a generic type, such as {@code new TypeReference<List<User>>() {}.getType()}. */
    public static <T> Codec<T> ofType(Type type) {
        return ofType(type, MAPPER);
    }

    /** Uses a mapper of your own. */
    public static <T> Codec<T> ofType(Type type, JsonMapper mapper) {
        var writer = mapper.writerFor(mapper.constructType(type));
        var reader = mapper.readerFor(mapper.constructType(type));
        return new Codec<>(value -> encode(value, writer, reader), new JsonDecoder<>(reader, writer));
    }

    private static ByteString encode(Object value, ObjectWriter writer, ObjectReader reader) {
        byte[] json;
        Optional<String> path;
        try {
            json = writer.writeValueAsBytes(value);
            path = new Comparison().difference(value, reader.readValue(json));
        } catch (RuntimeException | StackOverflowError failure) {
            var place = failure instanceof JacksonException known
                            && !known.getPath().isEmpty()
                    ? known.getPathReference()
                    : "value";
            if (place.length() > PLACE_CHARS_MAX) place = place.substring(0, PLACE_CHARS_MAX) + "...";
            throw refusal(reader, failure.getClass().getSimpleName() + " at " + place, failure);
        }
        if (path.isPresent()) throw refusal(reader, "value" + path.get() + " differs", null);
        return ByteString.copyFrom(json);
    }

    private static UncacheableValueException refusal(ObjectReader reader, String problem, Throwable cause) {
        var message =
                "a %s does not come back from its JSON unchanged (%s): use a record of plain values, or your own Codec";
        return new UncacheableValueException(
                message.formatted(reader.getValueType().toCanonical(), problem), cause);
    }
}
