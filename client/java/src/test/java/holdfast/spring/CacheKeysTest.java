package holdfast.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.sql.Timestamp;
import java.time.Instant;
import java.time.LocalDate;
import java.util.ArrayList;
import java.util.Date;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.cache.interceptor.SimpleKey;

class CacheKeysTest {
    private record Pair(Object left, Object right) {}

    private static final class Query {
        private final String text;
        private final List<String> tags;
        private final int page;

        Query(String text, List<String> tags, int page) {
            this.text = text;
            this.tags = tags;
            this.page = page;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Query query
                    && Objects.equals(text, query.text)
                    && Objects.equals(tags, query.tags)
                    && page == query.page;
        }

        @Override
        public int hashCode() {
            return page;
        }
    }

    private static final class Entity {
        private final long id;
        private final String name;

        Entity(long id, String name) {
            this.id = id;
            this.name = name;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Entity entity && id == entity.id;
        }

        @Override
        public int hashCode() {
            return (int) id;
        }
    }

    @Test
    void aSingleValueIsItsTextAsInOtherLanguages() {
        var texts = Stream.of(17, 17L, "a/b", LocalDate.of(2026, 1, 2)).map(CacheKeys::textOf);
        assertEquals(List.of("17", "17", "a/b", "2026-01-02"), texts.toList());
    }

    @Test
    void neitherPartsNorTextsThatImitateThemCollide() {
        var keys = new ArrayList<Object>(List.of(
                "",
                SimpleKey.EMPTY,
                List.of(),
                new SimpleKey("a, b", "c"),
                new SimpleKey("a", "b, c"),
                new SimpleKey("a\",\"b, c"),
                new SimpleKey(1, null),
                new SimpleKey(1, "null"),
                new SimpleKey("1", null),
                new Pair(1, null),
                Map.of(),
                Set.of(),
                Map.of("a", 1),
                Map.of("a", "1"),
                Set.of(new SimpleKey("a", 1)),
                Optional.empty(),
                Optional.of(1),
                Optional.of(Optional.empty()),
                new Date(1000),
                new Date(1001),
                Timestamp.from(Instant.ofEpochSecond(1, 1)),
                new Query(null, null, 0),
                List.of(new Query("a", List.of("b"), 1)),
                List.of(new Query("a", List.of("b"), 2)),
                new int[] {1, 2}));
        keys.addAll(keys.stream().map(CacheKeys::textOf).toList());
        assertEquals(
                keys.size(), keys.stream().map(CacheKeys::textOf).distinct().count());
    }

    @Test
    void aKeyWhoseFieldsDoNotDecideItsEqualityIsRefusedAtAnyDepth() {
        var cycle = new ArrayList<Object>();
        cycle.add(cycle);
        var nested = new SimpleKey(1, List.of(new Pair(1, new Object())));
        for (var key : List.of(new Object(), this, nested, cycle, new Entity(1, null), new Entity(1, "a"), "\ud800")) {
            assertThrows(IllegalArgumentException.class, () -> CacheKeys.textOf(key));
        }
    }

    @Test
    void equalKeysAreAlike() {
        assertEquals("{1,2}", CacheKeys.textOf(new LinkedHashSet<>(List.of(2, 1))));
        var ascending = new TreeMap<>(Map.of("a", 1, "b", 2));
        assertEquals(CacheKeys.of(ascending), CacheKeys.of(Map.of("b", 2, "a", 1)));
        assertEquals(CacheKeys.textOf(ascending), CacheKeys.textOf(ascending.descendingMap()));
        assertEquals("{java.util.Date:\"1970-01-01T00:00:01Z\"}", CacheKeys.textOf(new java.sql.Date(1000)));
    }
}
