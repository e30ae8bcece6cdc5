package holdfast.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonCreator;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonValue;
import com.google.common.collect.ArrayListMultimap;
import com.google.protobuf.ByteString;
import java.io.Serializable;
import java.math.BigDecimal;
import java.sql.Timestamp;
import java.time.ZonedDateTime;
import java.util.AbstractMap;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.SerializationFeature;
import tools.jackson.databind.json.JsonMapper;

class JsonCodecTest {
    static class Row {
        public Set<Row> children = Set.of();
        public List<int[]> numbers = List.of(new int[] {1});
    }

    static class Paged extends ArrayList<String> {
        private static final long serialVersionUID = 1;
        int total;

        Paged() {}

        Paged(int total) {
            this.total = total;
        }
    }

    static class Linked implements Serializable {
        private static final long serialVersionUID = 1;
        final Set<Linked> others = new HashSet<>();
        final int id;

        Linked(int id) {
            this.id = id;
        }
    }

    record Account(String name, @JsonIgnore String hash) {}

    static class Secret {
        private final transient String text;

        @JsonCreator
        Secret(String text) {
            this.text = text;
        }

        public String getText() {
            return text;
        }

        @JsonValue
        @Override
        public String toString() {
            return "***";
        }
    }

    static class Memo {
        public String name = "ada";
        private transient String upper;

        @JsonIgnore
        public String getUpper() {
            if (upper == null) upper = name.toUpperCase(Locale.ROOT);
            return upper;
        }
    }

    /** Its JSON and its equals both ignore the case. */
    record Tag(String name) {
        @JsonCreator
        static Tag of(String name) {
            return new Tag(name);
        }

        @JsonValue
        String lower() {
            return name.toLowerCase(Locale.ROOT);
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Tag tag && lower().equals(tag.lower());
        }

        @Override
        public int hashCode() {
            return lower().hashCode();
        }
    }

    record Tagged(Map<Tag, Integer> counts, AbstractMap.SimpleEntry<String, Tag> first) {}

    record Numbers(Map<Integer, Short> byId, Byte small, Character letter, Float share, BigDecimal price) {}

    private static <T> T copyOf(Class<T> type, T value) {
        var codec = JsonCodec.of(type);
        return CheckingDecoder.decodeCached(codec, codec.encode().apply(value));
    }

    @Test
    void aTransientFieldCountsIfItsCallerCanSeeItsLoss() {
        assertRefused(Secret.class, new Secret("hunter2"), "value.getText()");
        var memo = new Memo();
        assertEquals(memo.getUpper(), copyOf(Memo.class, memo).getUpper());
    }

    @Test
    void keysAndEntriesAreNotJudgedByTheirEquals() {
        var plain = new Tagged(Map.of(new Tag("a"), 1), null);
        assertEquals(plain, copyOf(Tagged.class, plain));
        assertRefused(Tagged.class, new Tagged(Map.of(new Tag("A"), 1), null), "value.counts.keySet()");
        var entry = new AbstractMap.SimpleEntry<>("a", new Tag("A"));
        assertTrue(new Comparison()
                .difference(entry, new AbstractMap.SimpleEntry<>("a", new Tag("a")))
                .isPresent());
    }

    @Test
    void aMapperThatLosesAnOrderIsNoticed() {
        var sorting = JsonMapper.builder()
                .enable(SerializationFeature.ORDER_MAP_ENTRIES_BY_KEYS)
                .build();
        var ranks = new LinkedHashMap<String, Integer>();
        List.of("z", "a").forEach(name -> ranks.put(name, ranks.size()));
        var ofMap = JsonCodec.ofType(Map.class, sorting).encode();
        var ofSet = JsonCodec.ofType(Set.class, sorting).encode();
        assertThrows(UncacheableValueException.class, () -> ofMap.apply(ranks));
        assertThrows(UncacheableValueException.class, () -> ofSet.apply(Collections.unmodifiableSet(ranks.keySet())));
        ofMap.apply(new HashMap<>(ranks));
        assertEquals("{z=0, a=1}", copyOf(Map.class, ranks).toString());
    }

    @Test
    void numbersKeepTheirTypesAndScalesOrAreRefused() {
        var numbers = new Numbers(Map.of(3, (short) 1), (byte) 2, 'c', 0.1f, new BigDecimal("1.50"));
        assertEquals(numbers, copyOf(Numbers.class, numbers));
        assertRefused(Map.class, Map.of(3, "a"), "value.keySet()");
        assertRefused(List.class, List.of((byte) 2), "value[0].getClass()");
    }

    private static <T> void assertRefused(Class<T> type, T value, String path) {
        var encode = JsonCodec.of(type).encode();
        var message = assertThrows(UncacheableValueException.class, () -> encode.apply(value))
                .getMessage();
        assertTrue(message.contains(type.getName()) && message.contains(path), message);
    }

    @Test
    void whatJsonAltersOrCannotRestoreIsRefused() {
        assertRefused(Row.class, new Row() {}, "value.getClass()");
        assertRefused(Account.class, new Account("a", "secret"), "value.hash");
        assertRefused(Map.class, Map.of("a", List.of(1, BigDecimal.ONE)), "value[*][1]");
        assertRefused(ZonedDateTime.class, ZonedDateTime.parse("2020-01-01T00:00+01:00[Europe/Paris]"), "differs");
        assertRefused(Timestamp.class, Timestamp.valueOf("2020-01-01 00:00:00.123456"), "differs");
        assertRefused(Runnable.class, () -> {}, "Exception at value");
    }

    @Test
    void aCollectionThatIsMoreThanItsItemsIsRefused() {
        var anyCase = new TreeMap<String, String>(String.CASE_INSENSITIVE_ORDER);
        anyCase.put("Key", "value");
        assertRefused(Map.class, Collections.unmodifiableMap(anyCase), "value.keySet()");
        assertRefused(List.class, new Paged(), "value.getClass()");
        assertRefused(Paged.class, new Paged(3), "value.total");
        assertRefused(Collection.class, Set.of(1), "value.getClass()");
        assertRefused(Queue.class, new PriorityQueue<>(List.of(3, 1, 2)), "value.getClass()");
        assertRefused(Map.class, new TreeMap<>(Map.of("a", 1)), "value.getClass()");
        var groups = ArrayListMultimap.<String, String>create();
        groups.put("ada", "admin");
        assertRefused(ArrayListMultimap.class, groups, "value differs");
    }

    @Test
    void entitiesThatAreLinkedBothWaysAreSerialized() {
        var all = Stream.iterate(0, id -> id + 1).limit(12).map(Linked::new).toList();
        for (var each : all) each.others.addAll(all);
        var codec = new SerializingCodecs(JsonCodec::ofType).apply(Linked.class);
        var copy = (Linked) codec.encode().andThen(codec.decode()).apply(all.get(0));
        assertEquals(12, copy.others.size());
    }

    @Test
    void onlyACacheDemandsEveryField() {
        var codec = JsonCodec.of(Account.class);
        assertEquals(new Account(null, null), codec.decode().apply(ByteString.copyFromUtf8("{}")));
        for (var stored : List.of("{}", "{\"Name\": \"a\"}", "{\"name\": 5}")) {
            var bytes = ByteString.copyFromUtf8(stored);
            assertThrows(IllegalArgumentException.class, () -> CheckingDecoder.decodeCached(codec, bytes), stored);
        }
    }

    @Test
    void serializationReadsOnlyClassesThatItHasWrittenAndOnlyWithTheSameFields() {
        var writer = new SerializingCodecs(JsonCodec::ofType).apply(List.class);
        var reader = new SerializingCodecs(JsonCodec::ofType).apply(List.class);
        var bytes = writer.encode().apply(new Paged(3));
        assertThrows(IllegalArgumentException.class, () -> reader.decode().apply(bytes));
        reader.encode().apply(new Paged(4));
        assertEquals(3, ((Paged) reader.decode().apply(bytes)).total);
        var renamed = ByteString.copyFrom(bytes.toString(ISO_8859_1).replace("total", "count"), ISO_8859_1);
        assertThrows(IllegalArgumentException.class, () -> reader.decode().apply(renamed));
    }

    @Test
    void aClassNeedsNoEquals() {
        var row = new Row();
        row.children = Set.of(new Row(), new Row());
        var codec = JsonCodec.of(Row.class);
        assertEquals(
                2, codec.encode().andThen(codec.decode()).apply(row).children.size());
    }
}
