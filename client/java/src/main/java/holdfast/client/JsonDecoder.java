package holdfast.client;

import com.google.protobuf.ByteString;
import java.util.Arrays;
import java.util.HashSet;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectReader;
import tools.jackson.databind.ObjectWriter;
import tools.jackson.databind.json.JsonMapper;

/**
 * Jackson leaves a missing field at null or zero, and converts between strings and numbers. To notice that in a cached
 * value, this writes the decoded value again, and looks for each part of it in the stored JSON.
 */
record JsonDecoder<T>(ObjectReader reader, ObjectWriter writer) implements CheckingDecoder<T> {
    private static final ObjectReader TREES =
            JsonMapper.shared().reader(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS);

    @Override
    public T apply(ByteString bytes) {
        return reader.readValue(bytes.toByteArray());
    }

    @Override
    public T applyToCached(ByteString bytes) {
        byte[] stored = bytes.toByteArray();
        T value = reader.readValue(stored);
        byte[] written = writer.writeValueAsBytes(value);
        if (Arrays.equals(stored, written) || backs(TREES.readTree(stored), TREES.readTree(written))) return value;
        throw new IllegalArgumentException("the stored JSON lacks a field of "
                + reader.getValueType().toCanonical() + ", or has another type there");
    }

    /** Strings are not compared, because each language has its own spelling of times. */
    private static boolean backs(JsonNode stored, JsonNode wanted) {
        if (stored == null || stored.getNodeType() != wanted.getNodeType()) return false;
        if (wanted.isNumber()) return stored.decimalValue().compareTo(wanted.decimalValue()) == 0;
        if (wanted.isArray()) return backsItems(stored, wanted);
        return wanted.properties().stream().allMatch(field -> backs(stored.get(field.getKey()), field.getValue()));
    }

    /** The items of a set may have changed their order. */
    private static boolean backsItems(JsonNode stored, JsonNode wanted) {
        if (stored.size() != wanted.size()) return false;
        var items = new HashSet<JsonNode>();
        for (int index = 0; index < wanted.size(); index++) {
            var item = wanted.get(index);
            if (backs(stored.get(index), item)) continue;
            if (items.isEmpty()) stored.forEach(items::add);
            if (!items.contains(item) && items.stream().noneMatch(other -> backs(other, item))) return false;
        }
        return true;
    }
}
