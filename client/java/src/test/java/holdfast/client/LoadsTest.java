package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(20) // It ends before a flight is overdue.
class LoadsTest {
    private final FakeNode node = new FakeNode();
    private final Holdfast<String, String> client =
            Holdfast.builder().endpoints(node.endpoint()).connect();
    private final CacheBuilder builder = client.cache("row/", Duration.ofHours(1));

    LoadsTest() throws IOException {}

    @AfterEach
    void close() {
        client.close();
        node.close();
    }

    /** Starts a call, and returns once it waits in this method of Loads. */
    private static <T> FutureTask<T> waitingIn(String method, Callable<T> call) {
        var task = new FutureTask<>(call);
        var thread = new Thread(task);
        thread.start();
        while (Stream.of(thread.getStackTrace())
                .noneMatch(frame -> frame.toString().contains("Loads." + method))) {
            assertFalse(task.isDone());
            Thread.yield();
        }
        return task;
    }

    @Test
    void anUncacheableValueReachesOnlyItsOwnCaller() throws Exception {
        client.get("connected");
        var cache = builder.build(JsonCodec.of(Number.class));
        var followers = new CopyOnWriteArrayList<FutureTask<Optional<Number>>>();
        var loaded = cache.getOrLoad("a", () -> {
            followers.add(waitingIn("follow", () -> cache.getOrLoad("a", () -> Optional.of(2L))));
            return Optional.of(1L);
        });
        assertEquals(Optional.of(1L), loaded);
        assertEquals(Optional.of(2L), followers.get(0).get());
        assertFalse(cache.lookUp("a").isHit());
        var written = builder.writeBehind().build(JsonCodec.of(Number.class));
        assertThrows(UncacheableValueException.class, () -> written.set("a", 1L));
    }

    @Test
    void aNestedCallerDoesNotWaitForAFlightThatNeedsItsSlot() {
        node.fate = arrival -> FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        var cache = builder.maxBypassLoads(1).build(Codec.UTF8);
        var loaded = cache.getOrLoad("outer", () -> {
            waitingIn("takeSlot", () -> cache.getOrLoad("inner", Optional::empty));
            return cache.getOrLoad("inner", () -> Optional.of("nested"));
        });
        assertEquals(Optional.of("nested"), loaded);
    }

    @Test
    void aCallerThatIsInterruptedGivesUpTheClaimThatArrivesLater() throws Exception {
        try (var patient = Holdfast.builder()
                .endpoints(node.endpoint())
                .outageTimeout(Duration.ofMinutes(1))
                .connect()) {
            var cache = patient.cache("row/", Duration.ofHours(1)).build(Codec.UTF8);
            var read = new FutureTask<>(() -> cache.getOrLoad("a", Optional::empty));
            var thread = new Thread(read);
            node.beforeLoadAnswer = () -> {
                thread.interrupt();
                assertThrows(ExecutionException.class, read::get);
            };
            thread.start();
            assertTrue(node.fills.take().getGiveUp());
        }
    }

    @Test
    void theInterruptOfALoaderIsNotShared() throws Exception {
        node.fate = arrival -> FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        var cache = builder.maxBypassLoads(1).build(Codec.UTF8);
        var followers = new CopyOnWriteArrayList<FutureTask<Optional<String>>>();
        Callable<Optional<String>> interrupted = () -> {
            throw new IllegalStateException(new InterruptedException());
        };
        // A load is shared only with callers that began before it, so this one holds it back.
        cache.getOrLoad("other", () -> {
            waitingIn("takeSlot", () -> cache.getOrLoad("a", interrupted));
            followers.add(waitingIn("follow", () -> cache.getOrLoad("a", () -> Optional.of("own"))));
            return Optional.empty();
        });
        assertEquals(Optional.of("own"), followers.get(0).get());
    }

    /** The node has no quorum until the breaker, which a pending invalidation opens, has sent its probe. */
    private void electAfterOutageTimeout() {
        client.get("connected");
        var hasProbed = new AtomicBoolean();
        node.fate = arrival -> {
            if (arrival.operation().hasGet()) hasProbed.set(true);
            return hasProbed.get() ? FakeNode.Fate.SERVE : FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        };
    }

    @Test
    void anInvalidationOutlastsAnElectionUnlessTheUserDeclines() {
        electAfterOutageTimeout();
        assertTrue(builder.build(Codec.UTF8).invalidate("a"));
        electAfterOutageTimeout();
        Thread.currentThread().interrupt();
        assertTrue(builder.build(Codec.UTF8).invalidateAll());
        assertTrue(Thread.interrupted());
        node.fate = arrival -> FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        var patient = client.withTimeout(Duration.ofMinutes(1)).cache("row/", Duration.ofHours(1));
        assertFalse(patient.confirmInvalidations(false).build(Codec.UTF8).invalidate("a"));
        node.fate = arrival -> FakeNode.Fate.SERVE;
    }

    @Test
    void onlyAReadWithoutALoaderAwaitsAnElection() {
        client.put("row/a", "kept");
        var patient = client.withTimeout(Duration.ofMinutes(1)).cache("row/", Duration.ofHours(1));
        var cache = patient.awaitElections().build(Codec.UTF8);
        node.fate = arrival -> FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        assertEquals(Optional.of("loaded"), cache.getOrLoad("a", () -> Optional.of("loaded")));
        var refusals = new AtomicInteger(15); // Their pauses add up to more than the outage timeout.
        node.fate =
                arrival -> refusals.getAndDecrement() > 0 ? FakeNode.Fate.REFUSE_WITHOUT_QUORUM : FakeNode.Fate.SERVE;
        assertEquals(Optional.of("kept"), cache.peek("a").orElseThrow().value());
    }

    @Test
    void aValueThatWriteBehindWouldIgnoreIsRefused() {
        var cache = builder.writeBehind().build(Codec.UTF8);
        assertThrows(IllegalStateException.class, () -> cache.prepareOverwrite("a", Optional.of("lost")));
    }

    @Test
    void aTicketThatMayStayUnusedLastsNoLongerThanTheTtl() {
        client.get("connected");
        client.cache("short/", Duration.ofSeconds(10)).build(Codec.UTF8).lookUp("a");
        assertEquals(10_000, node.lastLoad.getTicketMs());
    }

    @Test
    void aBypassIsLoggedOnce() {
        node.fate = arrival -> FakeNode.Fate.REFUSE_WITHOUT_QUORUM;
        var messages = new CopyOnWriteArrayList<String>();
        var logger = Logger.getLogger("holdfast");
        logger.setFilter(entry -> messages.add(entry.getMessage()));
        try {
            Stream.of("a", "b").forEach(builder.build(Codec.UTF8)::lookUp);
        } finally {
            logger.setFilter(null);
        }
        assertEquals(
                1,
                messages.stream()
                        .filter(text -> text.contains("reads bypass the cache: "))
                        .count());
    }
}
