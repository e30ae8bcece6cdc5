package holdfast.spring;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import holdfast.client.FakeNode;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.springframework.cache.Cache;
import org.springframework.cache.interceptor.CacheInterceptor;
import org.springframework.cache.interceptor.SimpleCacheErrorHandler;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

@Timeout(60)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class UnconfirmedWritesTest {
    private final FakeNode node = new FakeNode();
    private final Instance cutOff = Instance.start(
            node,
            Map.of(
                    "timeout", "200ms",
                    "outage-timeout", "100ms",
                    "caches.logins.store-puts", "true",
                    "caches.loose.store-puts", "true",
                    "caches.loose.confirm-invalidations", "false"));
    private final List<String> events = new ArrayList<>();
    private String key;

    UnconfirmedWritesTest() throws IOException {
        node.refuseWhile(() -> true);
    }

    @BeforeEach
    void chooseKey() {
        key = "secret-" + UUID.randomUUID();
        events.clear();
    }

    @AfterAll
    void close() {
        cutOff.close();
        node.close();
    }

    private void afterCommit(Runnable work) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                work.run();
            }
        });
    }

    private List<Runnable> writes() {
        return List.of(
                () -> cutOff.writers().evict(key),
                () -> cutOff.writers().evictBefore(key, () -> {}),
                () -> cutOff.writers().rename(key),
                () -> cutOff.cache("logins").put(key, "secret"),
                () -> cutOff.cache("other").clear(),
                () -> cutOff.cache("other").invalidate());
    }

    @Test
    void aWriteThatMayBeLostThrowsAndAReadFallsBack() {
        for (var write : writes()) {
            var message =
                    assertThrows(UnconfirmedWriteException.class, write::run).getMessage();
            assertTrue(message.contains("confirm-invalidations") && !message.contains("secret"), message);
        }
        assertThrows(
                UnconfirmedWriteException.class, () -> cutOff.cache("logins").putIfAbsent(key, 1));
        assertThrows(UnconfirmedWriteException.class, () -> cutOff.writers().evictBefore(key, () -> events.add("ran")));
        assertEquals(List.of(), events);
        assertEquals("row", cutOff.readers().name(key, () -> "row"));
        assertEquals("row", cutOff.readers().throughManager(key, () -> "row"));
        assertNull(cutOff.cache("logins").get(key));
    }

    @Test
    void oneFailedEvictionOfAMethodSkipsNoOther() {
        assertThrows(UnconfirmedWriteException.class, () -> cutOff.writers().evict(key));
        assertTrue(Stream.of("names", "weather", "unread")
                .allMatch(name -> cutOff.manager().isEvictionPending(name, key)));
        var result = new CompletableFuture<String>();
        var future = cutOff.writers().evictLater(key + 1, result);
        result.complete("done");
        assertInstanceOf(
                UnconfirmedWriteException.class,
                assertThrows(CompletionException.class, future::join).getCause());
        assertTrue(cutOff.manager().isEvictionPending("weather", key + 1));
    }

    @Test
    void theErrorFollowsTheOutermostCommitAndAllItsCallbacks() {
        var transactions = cutOff.transactions();
        for (var write : writes()) {
            List<Runnable> places = List.of(
                    write, () -> transactions.executeWithoutResult(inner -> write.run()), () -> afterCommit(write));
            for (var place : places) {
                events.clear();
                assertThrows(
                        UnconfirmedWriteException.class,
                        () -> transactions.executeWithoutResult(outer -> {
                            place.run();
                            afterCommit(() -> events.add("committed"));
                        }));
                assertEquals(List.of("committed"), events);
            }
        }
    }

    @Test
    void theErrorFollowsTheCommitOfAManagerThatIsNoBean() {
        var transactions = new TransactionTemplate(new Shop.Transactions());
        for (var write : writes()) {
            events.clear();
            assertThrows(
                    UnconfirmedWriteException.class,
                    () -> transactions.executeWithoutResult(status -> {
                        write.run();
                        afterCommit(() -> events.add("committed"));
                    }));
            assertEquals(List.of("committed"), events);
        }
        transactions.executeWithoutResult(outer -> assertDoesNotThrow(() ->
                transactions.executeWithoutResult(inner -> cutOff.writers().evict(key))));
    }

    @Test
    void theErrorDoesNotHideTheReasonOfARollback() {
        assertThrows(
                NumberFormatException.class,
                () -> cutOff.transactions().execute(status -> {
                    cutOff.writers().evictBefore(key, () -> {});
                    return Integer.parseInt("x");
                }));
    }

    @Test
    void theErrorHandlerGetsTheFailuresOfAnnotations() {
        var interceptor = cutOff.context().getBean(CacheInterceptor.class);
        interceptor.setErrorHandler(new SimpleCacheErrorHandler() {
            @Override
            public void handleCacheEvictError(RuntimeException failure, Cache cache, Object given) {
                if (key.equals(given)) events.add(cache.getName());
            }
        });
        try {
            cutOff.writers().evict(key);
            cutOff.transactions()
                    .executeWithoutResult(status -> cutOff.writers().evict(key));
        } finally {
            interceptor.setErrorHandler(new SimpleCacheErrorHandler());
        }
        assertEquals(List.of("names", "weather", "unread", "names", "weather", "unread"), events);
    }

    @Test
    void theUserMayChooseNotToBeTold() {
        var cache = cutOff.cache("loose");
        cache.put(key, 1);
        assertTrue(cutOff.manager().isEvictionPending("loose", key));
        cache.evict(key);
        cutOff.transactions().executeWithoutResult(status -> cache.evict(key));
    }

    @Test
    void evictionsAndStoredValuesWaitForAnElection() throws IOException {
        var properties = Map.of("timeout", "30s", "outage-timeout", "100ms", "caches.logins.store-puts", "true");
        try (var electing = new FakeNode();
                var instance = Instance.start(electing, properties)) {
            var cache = instance.cache("logins");
            cache.put(key, 1);
            List<Runnable> calls = List.of(
                    () -> cache.put(key, 2),
                    () -> assertEquals(2, cache.get(key).get()),
                    () -> cache.evict(key));
            for (var call : calls) {
                var refusals = new AtomicInteger(15); // Their pauses add up to more than the outage timeout.
                electing.refuseWhile(() -> refusals.getAndDecrement() > 0);
                call.run();
            }
            assertFalse(instance.manager().isEvictionPending("logins", key));
        }
    }
}
