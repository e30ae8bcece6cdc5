package holdfast.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import holdfast.client.FakeNode;
import holdfast.client.Holdfast;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.io.IOException;
import java.time.Duration;
import java.time.OffsetDateTime;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.cache.CacheManager;
import org.springframework.cache.support.NoOpCacheManager;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

@Timeout(60)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class SpringCacheTest {
    enum Form {
        SYNC,
        PLAIN,
        SYNC_FUTURE,
        PLAIN_FUTURE
    }

    private final FakeNode node = new FakeNode();
    private final AnnotationConfigApplicationContext context = start(
            Map.of(
                    "holdfast.cache-defaults.ttl",
                    "1h",
                    "holdfast.caches.rows.prefix",
                    "row/",
                    "holdfast.caches.a.store-puts",
                    "true"),
            Shop.class);
    private final Shop.Rows rows = context.getBean(Shop.Rows.class);
    private final TransactionTemplate transactions = new TransactionTemplate(context.getBean(Shop.Transactions.class));

    @SuppressWarnings("unchecked") // A class literal has no type arguments.
    private final Holdfast<String, String> client = context.getBean(Holdfast.class);

    private String key;

    SpringCacheTest() throws IOException {}

    private AnnotationConfigApplicationContext start(Map<String, Object> given, Class<?>... beans) {
        var properties = new HashMap<>(given);
        properties.putAll(Map.of("holdfast.endpoints", node.endpoint(), "holdfast.outage-timeout", "1m"));
        var started = new AnnotationConfigApplicationContext();
        started.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
        started.register(beans);
        started.refresh();
        return started;
    }

    @BeforeEach
    void chooseKey() {
        key = UUID.randomUUID().toString();
    }

    @AfterAll
    void close() {
        context.close();
        node.close();
    }

    private String read(Form form, Supplier<String> row) {
        return switch (form) {
            case SYNC -> rows.sync(key, row);
            case PLAIN -> rows.plain(key, row);
            case SYNC_FUTURE -> rows.syncFuture(key, row).join();
            case PLAIN_FUTURE -> rows.plainFuture(key, row).join().orElse(null);
        };
    }

    private String stored() {
        return client.get("row/" + key)
                .map(item -> item.value().stripTrailing())
                .orElse(null);
    }

    @ParameterizedTest
    @EnumSource
    void anEvictionWinsOverARunningLoad(Form form) {
        read(form, () -> {
            client.delete("row/" + key);
            return "old";
        });
        assertEquals("new", read(form, () -> "new"));
        assertEquals("new", read(form, () -> "not cached"));
    }

    @ParameterizedTest
    @EnumSource
    void nullIsCached(Form form) {
        read(form, () -> null);
        assertNull(read(form, () -> "not cached"));
    }

    @ParameterizedTest
    @EnumSource
    void onlyACommittedTransactionThatIsYoungerThanItsTicketFills(Form form) {
        transactions.execute(status -> read(form, () -> "too old") + read(form, () -> "too old"));
        transactions.executeWithoutResult(status -> {
            client.delete("row/" + key);
            read(form, () -> "older than the next ticket");
        });
        transactions.executeWithoutResult(status -> {
            read(form, () -> "rolled back");
            status.setRollbackOnly();
        });
        transactions.execute(outer -> transactions.execute(inner -> read(form, () -> "perhaps of the outer one")));
        transactions.executeWithoutResult(status -> {
            read(form, () -> "committed");
            assertNull(stored());
        });
        assertEquals("\"committed\"", stored());
    }

    @ParameterizedTest
    @EnumSource
    void aTransactionBypassesWhatItEvictsAtItsCommit(Form form) {
        read(form, () -> "old");
        transactions.executeWithoutResult(status -> {
            rows.evict(key);
            assertEquals("own", read(form, () -> "own"));
            assertEquals("\"old\"", stored());
        });
        assertNull(stored());
    }

    @Test
    void aTransactionSharesNoLoad() {
        Supplier<String> concurrent = () -> rows.sync(key, () -> "committed");
        transactions.execute(status -> rows.sync(key, () -> {
            assertEquals("committed", CompletableFuture.supplyAsync(concurrent).join());
            return "uncommitted";
        }));
        assertEquals("\"committed\"", stored());
    }

    @Test
    void aPutEvictsAndNeverUsesTheTicketOfAFailedRead() {
        assertThrows(NumberFormatException.class, () -> rows.sync(key, () -> "" + Integer.parseInt("x")));
        assertThrows(NumberFormatException.class, () -> rows.plain(key, () -> "" + Integer.parseInt("x")));
        rows.put(key);
        assertEquals("loaded", rows.plain(key, () -> "loaded"));
        rows.put(key);
        assertNull(stored());
    }

    @Test
    void plainJsonIsDecodedToTheDeclaredType() {
        var orders = List.of(new Shop.Order(1, OffsetDateTime.parse("2026-01-02T03:04:05+02:00")));
        rows.list(key, orders);
        assertEquals("[{\"id\":1,\"placed\":\"2026-01-02T03:04:05+02:00\"}]", stored());
        assertEquals(Optional.of(orders), rows.list(key, null));
    }

    @Test
    void aClassThatTheStoredValueNamesIsNotCreated() {
        client.put("row/" + key, "{\"@class\": \"holdfast.spring.Shop$Gadget\"}");
        assertNull(rows.named(key));
    }

    @Test
    void overlappingPrefixesAreRefused() {
        var manager = context.getBean(CacheManager.class);
        assertThrows(IllegalArgumentException.class, () -> manager.getCache("row/old"));
    }

    @Test
    void itBacksOffWithoutCachesAndForTheApplicationsManager() {
        try (var unused = start(Map.of(), HoldfastAutoConfiguration.class);
                var own = start(Map.of("holdfast.caches.a.ttl", "1h"), NoOpCacheManager.class, Shop.class)) {
            assertEquals(Map.of(), unused.getBeansOfType(HoldfastCacheManager.class));
            assertEquals(Map.of(), own.getBeansOfType(HoldfastCacheManager.class));
        }
    }

    @Test
    void noTextShowsTheToken() {
        var properties = new HoldfastProperties(null, null, null, null, "holdfast_secret", null, null, null, null);
        assertFalse((properties + " " + properties.clientBuilder()).contains("secret"));
    }

    @ParameterizedTest
    @EnumSource
    void onlyALoadThatBeginsWithoutEntitiesIsStored(Form form) {
        for (int entities : List.of(1, 0)) {
            TransactionSynchronizationManager.bindResource(this, new Shop.Session(entities));
            try {
                read(form, () -> "with " + entities);
                transactions.execute(status -> read(form, () -> "in a transaction"));
            } finally {
                TransactionSynchronizationManager.unbindResource(this);
            }
        }
        assertEquals("\"with 0\"", stored());
    }

    @Test
    void anEvictionIsRepeatedAfterTheOuterTransaction() {
        transactions.executeWithoutResult(outer -> {
            transactions.executeWithoutResult(inner -> rows.evict(key));
            client.put("row/" + key, "old");
        });
        assertNull(stored());
    }

    @Test
    void anEvictionThatFollowsAnInnerCommitDoesNotWaitForTheOuterOne() {
        client.put("row/" + key, "old");
        transactions.executeWithoutResult(outer -> {
            transactions.executeWithoutResult(inner -> {});
            rows.evict(key);
            assertNull(stored());
        });
    }

    @Test
    void twoTypesMayShareACacheButNoKey() {
        rows.plain(key, () -> "text");
        rows.list(key + "/all", List.of());
        var message = assertThrows(IllegalStateException.class, () -> rows.list(key, List.of()))
                .getMessage();
        assertTrue(message.contains(".plain(") && message.contains(".list("), message);
        assertEquals(
                "text",
                context.getBean(CacheManager.class).getCache("rows").get(key).get());
    }

    @Test
    void aManualReadUsesTheOnlyTypeAndFindsNoAlteredValue() {
        rows.number(1);
        rows.number(2L);
        var numbers = context.getBean(CacheManager.class).getCache("numbers");
        assertEquals(1, numbers.get(1).get());
        assertEquals(2L, numbers.<Number>get(2, () -> 3));
    }

    @Test
    void aCacheWithoutADeclaredTypeKeepsItsValuesAndTakesNoJsonForThem() {
        var cache = context.getBean(CacheManager.class).getCache("untyped");
        client.put("untyped/" + key, "{\"of\": \"a method in another process\"}");
        assertEquals("loaded", cache.get(key, () -> "loaded"));
        assertEquals("loaded", cache.get(key, String.class));
    }

    @Test
    void withTheSettingAPutStoresAfterItsCommit() {
        var cache = context.getBean(HoldfastCacheManager.class).getCache("a", Integer.class);
        assertNull(cache.putIfAbsent(key, 1));
        cache.put(key, 2);
        assertEquals(2, cache.putIfAbsent(key, 3).get());
        transactions.executeWithoutResult(status -> {
            cache.put(key, 4);
            assertEquals("2", client.get("a/" + key).orElseThrow().value().stripTrailing());
        });
        assertEquals(4, cache.get(key).get());
        transactions.executeWithoutResult(status -> {
            cache.put(key, 5);
            cache.evict(key);
        });
        assertNull(cache.get(key));
    }

    @Test
    void thePropertiesOfACacheWithADotInItsNameApply() {
        try (var own = start(Map.of("holdfast.caches.user.info.ttl", "10s"), Shop.class)) {
            var caches = own.getBean(HoldfastProperties.class).caches();
            assertEquals(Duration.ofSeconds(10), caches.get("user.info").ttl());
        }
    }

    @Test
    void theActuatorGetsMetricsOfLaterCachesAndHealth() {
        var registry = new SimpleMeterRegistry();
        context.getBean("holdfastCacheMetrics", MeterBinder.class).bindTo(registry);
        var cache = context.getBean(HoldfastCacheManager.class).getCache(key, String.class);
        for (int call = 0; call < 3; call++) cache.get("1", () -> "row");
        var gets = Stream.of("hit", "miss")
                .map(result -> registry.get("cache.gets").tags("cache", key, "result", result));
        assertEquals(
                List.of(2.0, 1.0),
                gets.map(meter -> meter.functionCounter().count()).toList());
        try (var own = start(Map.of("holdfast.caches.a.ttl", "1h"), Shop.class)) {
            own.getBean(Holdfast.class).close();
            assertEquals(
                    "DEGRADED",
                    own.getBean(CacheHealth.class).health().getStatus().getCode());
        }
    }
}
