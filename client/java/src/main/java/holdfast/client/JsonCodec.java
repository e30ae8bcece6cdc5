package holdfast.client;

import com.google.protobuf.ByteString;
import java.lang.reflect.Type;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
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
            // Its message may quote the value, so it is not even the cause.
            throw refusal(reader, failure.getClass().getSimpleName() + " at " + placeOf(failure));
        }
        if (path.isPresent()) throw refusal(reader, "value" + path.get() + " differs");
        return ByteString.copyFrom(json);
    }

    /** Names only declared fields, because any other name is the key of a map, which may be personal data. */
    private static String placeOf(Throwable failure) {
        var place = new StringBuilder("value");
        if (!(failure instanceof JacksonException known)) return place.toString();
        for (var step : known.getPath()) {
            if (place.length() > PLACE_CHARS_MAX) return place + "...";
            if (step.getIndex() >= 0) place.append("[" + step.getIndex() + "]");
            else if (hasField(step.from(), step.getPropertyName())) place.append("." + step.getPropertyName());
            else place.append("[*]");
        }
        return place.toString();
    }

    /** @param owner an object, its class, or null */
    private static boolean hasField(Object owner, String name) {
        if (owner == null || owner instanceof Map) return false;
        Class<?> whole = owner instanceof Class<?> type ? type : owner.getClass();
        return Stream.<Class<?>>iterate(whole, Objects::nonNull, Class::getSuperclass)
                .flatMap(type -> Stream.of(type.getDeclaredFields()))
                .anyMatch(field -> field.getName().equals(name));
    }

    private static UncacheableValueException refusal(ObjectReader reader, String problem) {
        var message =
                "a %s does not come back from its JSON unchanged (%s): use a record of plain values, or your own Codec";
        return new UncacheableValueException(
                message.formatted(reader.getValueType().toCanonical(), problem), null);
    }
}
