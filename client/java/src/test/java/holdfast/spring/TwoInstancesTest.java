package holdfast.spring;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import holdfast.client.FakeNode;
import holdfast.spring.Instance.Cart;
import holdfast.spring.Instance.Celsius;
import holdfast.spring.Instance.Fahrenheit;
import holdfast.spring.Instance.Line;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.Serializable;
import java.io.StringWriter;
import java.math.BigDecimal;
import java.sql.Timestamp;
import java.time.DayOfWeek;
import java.time.ZonedDateTime;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.Collections;
import java.util.Date;
import java.util.EnumSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.springframework.cache.Cache;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;

@Timeout(60)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class TwoInstancesTest {
    private record Unnamed(String secret) implements Serializable {}

    interface Titles {
        String save(String key);
    }

    static class CachedTitles implements Titles {
        @Cacheable("titles")
        public String find(String key) {
            return "row";
        }

        @Override
        @CachePut("titles")
        public String save(String key) {
            return "saved";
        }
    }

    static class LazyTitles {
        @Bean
        @Lazy
        Titles titles() {
            return new CachedTitles();
        }
    }

    private static final Map<String, String> PROPERTIES = Map.of(
            "outage-timeout", "1m",
            "caches.logins.store-puts", "true",
            "caches.readings.store-puts", "true",
            "caches.private.store-puts", "true",
            "caches.my.carts.store-puts", "true",
            "caches.my.carts.value-classes[0]", Cart.class.getName(),
            "caches.evicting.store-puts", "false");

    private final FakeNode node = new FakeNode();
    private final Instance first = Instance.start(node, PROPERTIES);
    private final Instance second = Instance.start(node, PROPERTIES, LazyTitles.class);
    private String key;

    TwoInstancesTest() throws IOException {}

    @BeforeEach
    void chooseKey() {
        key = "secret-" + UUID.randomUUID();
    }

    @AfterAll
    void close() {
        first.close();
        second.close();
        node.close();
    }

    /** Returns the message of the error, which must show neither the key nor the value. */
    private static String failure(Class<? extends RuntimeException> type, Executable call) {
        var error = assertThrows(type, call);
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        assertFalse(trace.toString().contains("secret"), trace.toString());
        return error.getMessage();
    }

    @Test
    void everyInstanceReadsTheJdksValuesThatOneHasPut() {
        var values = Arrays.asList(
                4,
                4L,
                null,
                "ends like a mark" + " ".repeat(64),
                new BigDecimal("1.50"),
                ZonedDateTime.parse("2026-01-02T03:04:05+01:00[Europe/Paris]"),
                new Timestamp(1),
                Optional.of(List.of(Optional.empty())),
                List.of(UUID.randomUUID(), Set.of('c'), Map.of(1, new Date(2))),
                Collections.unmodifiableMap(new TreeMap<>(Map.of("a", Arrays.asList("b", "c")))),
                new ConcurrentHashMap<>(Map.of(1, EnumSet.of(DayOfWeek.MONDAY))));
        for (var value : values) {
            first.cache("logins").put(key, value);
            assertEquals(value, second.cache("logins").get(key).get());
            assertEquals(value, second.cache("logins").putIfAbsent(key, "lost").get());
        }
        first.cache("logins").put(key, new long[][] {{1}});
        assertArrayEquals(
                new long[][] {{1}}, (long[][]) second.cache("logins").get(key).get());
    }

    @Test
    void everyInstanceReadsNamedClassesBeforeItHasUsedThem() {
        var cart = new Cart(List.of(new Line("tea")));
        first.cache("my.carts").put(key, cart);
        assertEquals(cart, second.cache("my.carts").get(key).get());
        first.writers().measure(key);
        assertEquals(new Celsius(20), second.cache("readings").get(key).get());
        first.manager().getCache("logins", long.class).put(key, 4L);
        assertEquals(4L, second.cache("logins").get(key).get());
    }

    @Test
    void onlyOneCallerWinsPutIfAbsent() {
        assertNull(first.cache("logins").get(key));
        var calls = IntStream.range(0, 8)
                .mapToObj(id -> CompletableFuture.supplyAsync(
                        () -> (id % 2 == 0 ? first : second).cache("logins").putIfAbsent(key, id),
                        task -> new Thread(task).start()))
                .toList();
        var winners = IntStream.range(0, 8).filter(id -> calls.get(id).join() == null);
        var ids = winners.boxed().toList();
        assertEquals(List.of(first.cache("logins").get(key).get()), ids);
    }

    @Test
    void aPutThatOthersCouldNotReadIsRefused() {
        var cache = first.cache("logins");
        cache.get(key, () -> new Unnamed("secret")); // Its own instance can read it now.
        var message = failure(IllegalArgumentException.class, () -> cache.put(key, List.of(new Unnamed("secret"))));
        assertTrue(message.contains("$Unnamed to holdfast.caches.logins.value-classes"), message);
        failure(IllegalArgumentException.class, () -> cache.putIfAbsent(key + 1, new Unnamed("secret")));
        failure(IllegalArgumentException.class, () -> cache.put(new Object(), "secret"));
    }

    @Test
    void anUnreadableValueIsAnErrorAndStays() {
        assertNull(first.cache("private").get(key, Unnamed.class));
        first.cache("private").put(key, new Unnamed("secret"));
        var cache = second.cache("private");
        assertTrue(failure(IllegalStateException.class, () -> cache.get(key)).contains("value-classes"));
        failure(IllegalStateException.class, () -> cache.putIfAbsent(key, 1));
        failure(CompletionException.class, () -> cache.retrieve(key).join());
        assertEquals(new Unnamed("secret"), cache.get(key, Unnamed.class));
    }

    @Test
    void aWrongTypeIsAnErrorUnlessTheValueIsNull() {
        for (var writer : List.of(first.cache("logins"), first.manager().getCache("logins", Integer.class))) {
            writer.put(key, 4);
            failure(IllegalStateException.class, () -> second.cache("logins").get(key, String.class));
            failure(IllegalStateException.class, () -> second.cache("logins").get(key, Long.class));
            assertEquals(4, second.cache("logins").get(key, Number.class));
            assertEquals(4, second.cache("logins").get(key, (Class<?>) null));
        }
        first.cache("logins").put(key, null);
        assertNull(second.cache("logins").get(key, String.class));
    }

    @Test
    void aTransactionReadsItsOwnPutAndARollbackKeepsTheOldValue() {
        var cache = first.cache("logins");
        cache.put(key, 1);
        first.transactions().executeWithoutResult(status -> {
            cache.put(key, 2);
            assertEquals(2, cache.get(key).get());
            status.setRollbackOnly();
        });
        assertEquals(1, second.cache("logins").get(key).get());
    }

    @Test
    void withoutAChoiceOnlyACachePutBesideACacheableEvicts() {
        first.readers().name(key, () -> "old");
        try (var fresh = Instance.start(node, PROPERTIES)) {
            fresh.writers().rename(key);
        }
        assertEquals("new", first.readers().name(key, () -> "new"));
        var message = failure(
                UnsupportedOperationException.class, () -> first.cache("names").put(key, "secret"));
        assertTrue(message.contains("holdfast.caches.names.store-puts"), message);
        failure(UnsupportedOperationException.class, () -> first.writers().unread(key));
        assertEquals("row", first.readers().throughManager(key, () -> "row"));
        first.cache("evicting").get(key, () -> "old");
        second.cache("evicting").put(key, "new");
        assertNull(first.cache("evicting").get(key));
    }

    @Test
    void aCachePutSeesTheCacheableOfALazyBeanBehindAnInterface() {
        assertEquals("saved", second.context().getBean(Titles.class).save(key));
    }

    @Test
    void retrieveReturnsBeforeTheClusterAnswers() {
        var cache = first.cache("logins");
        cache.put(key, 1);
        node.refuseWhile(() -> true);
        var hit = cache.retrieve(key);
        var miss = cache.retrieve(key + 1);
        var loaded = cache.retrieve(key, () -> CompletableFuture.completedFuture(2));
        node.refuseWhile(() -> false);
        assertEquals(1, ((Cache.ValueWrapper) hit.join()).get());
        assertNull(miss.join());
        assertEquals(1, loaded.join());
    }

    @Test
    void aMethodNeverGetsTheValueOfAnotherType() {
        first.readers().celsius(key, 20);
        assertEquals(List.of(new Fahrenheit(68)), second.readers().fahrenheit(key, 68));
        assertEquals(List.of(new Celsius(21)), first.readers().celsius(key, 21));
        assertEquals(List.of(new Celsius(21)), first.readers().celsius(key, 22));
    }

    @Test
    void aMethodNeverGetsTheValueOfAnotherKeyWithTheSameText() {
        var pairs = Map.<Object, Object>of(17, 17L, 18, "18", TimeUnit.DAYS, ChronoUnit.DAYS, List.of(1), List.of(1L));
        pairs.forEach((one, other) -> {
            first.readers().name(one, () -> "one");
            assertEquals("other", second.readers().syncName(other, () -> "other"));
            assertEquals("other", second.readers().name(other, () -> "not cached"));
        });
        first.readers().name(new LinkedHashSet<>(List.of(1, 2)), () -> "ascending");
        assertEquals("descending", second.readers().name(new LinkedHashSet<>(List.of(2, 1)), () -> "descending"));
        first.readers().name(19, () -> null);
        assertEquals("other", first.readers().name("19", () -> "other"));
    }

    @Test
    void aKeyWithoutATextIsNotCached() {
        var identity = new Object();
        for (var row : List.of("1", "2")) {
            assertEquals(row, first.readers().name(identity, () -> row));
            assertEquals(row, first.readers().syncName(identity, () -> row));
        }
        first.cache("names").evict(identity);
    }

    @Test
    void loadersFailAndReturnAsSpringDocuments() {
        var cache = first.cache("logins");
        var cause = new IOException("no row");
        Executable failing = () -> cache.get(key, () -> {
            throw cause;
        });
        failure(Cache.ValueRetrievalException.class, failing);
        var error = assertThrows(Cache.ValueRetrievalException.class, failing);
        assertSame(cause, error.getCause());
        assertEquals(key, error.getKey());
        var future = cache.retrieve(key, () -> CompletableFuture.completedFuture(Integer.parseInt("x")));
        assertThrows(CompletionException.class, future::join);
        assertEquals(Optional.of(1), cache.get(key, () -> Optional.of(1)));
        for (int call = 0; call < 2; call++)
            assertNull(cache.retrieve(key + 1, () -> CompletableFuture.completedFuture(null))
                    .join());
    }

    @Test
    void springBoot3IsNotToldToAddAStarterThatItLacks() {
        var message = HoldfastAutoConfiguration.missingJackson("3.5.6");
        assertTrue(message.contains("need Spring Boot 4") && !message.contains("starter"), message);
    }
}
