package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import holdfast.client.FakeNode.Arrival;
import holdfast.client.FakeNode.Fate;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.ScanRequest;
import holdfast.v1.DevicesOuterClass.DevicesDeleteRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Reason;
import holdfast.v1.Types.Token;
import holdfast.v1.Types.TokenEntry;
import io.grpc.Context;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** The whole client against a node that loses answers, refuses and stalls. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class PipelineTest {
    private FakeNode node;
    private Holdfast<String, String> cache;

    @BeforeEach
    void startNode() throws IOException {
        node = new FakeNode();
    }

    @AfterEach
    void stop() {
        cache.close();
        node.close();
    }

    private void connect() {
        connect(Duration.ofMinutes(5), Codec.UTF8);
    }

    /** The client keeps its stream however slow the machine is, so only a test's fates cause retries. */
    private void connect(Duration timeout, Codec<String> values) {
        var endpoints = Endpoint.parseAll(node.endpoint());
        var plaintext = new Credentials(null, null);
        var pipeline = new Pipeline(endpoints, plaintext, FakeNode.settings(timeout.toMillis(), timeout.toMillis()));
        pipeline.givesUpSilentNodes = false;
        pipeline.start();
        cache = new Holdfast<>(new Caller(pipeline, 0), new Operations<>(Codec.UTF8, values));
    }

    private void loseFirstAnswer() {
        var isFirst = new AtomicBoolean(true);
        node.fate = arrival -> isFirst.getAndSet(false) ? Fate.SERVE_AND_BREAK_STREAM : Fate.SERVE;
    }

    /** Starts a put that the node holds, and waits until it has arrived. */
    private CompletableFuture<Long> heldPut(String key) throws InterruptedException {
        node.fate = arrival -> arrival.value().equals("held") ? Fate.HOLD : Fate.SERVE;
        var put = cache.async().put(key, "held");
        node.awaitArrival(arrival -> arrival.value().equals("held"));
        return put;
    }

    private static HoldfastException failureOf(CompletableFuture<?> call) {
        return (HoldfastException)
                assertThrows(CompletionException.class, call::join).getCause();
    }

    private Arrival lastArrival() {
        return node.arrivals().getLast();
    }

    @Test
    void aSessionReadOfADeviceCarriesTheTokenOfItsUpdateInTheFrame() {
        connect();
        cache.devices().update("d", DeviceUpdate.desired("{}"));
        cache.devices().getDesired("d", Options.SESSION);
        var expected = DevicesGetRequest.newBuilder()
                .setDevice("d")
                .setLevel(DevicesGetRequest.Level.LEVEL_SESSION)
                .setView(DevicesGetRequest.View.VIEW_DESIRED);
        assertEquals(expected.build(), lastArrival().operation().getGetDevice());
        assertEquals(1, lastArrival().frame().getToken().getEntries(0).getIndex());
    }

    @Test
    void aRetriedDeviceUpdateKeepsItsIdentityAndSaysThatItIsOne() {
        loseFirstAnswer();
        connect();
        cache.devices().update("d", DeviceUpdate.desired("{}"));
        var first = node.arrivals().get(0).operation();
        var retry = lastArrival().operation();
        var expected = DevicesUpdateRequest.newBuilder().setDevice("d").setDesired("{}");
        assertEquals(expected.setFirstAttempt(true).build(), first.getUpdateDevice());
        assertTrue(first.getNotAfterMs() > 0);
        assertEquals(first.getSequence(), retry.getSequence());
        assertEquals(first.getNotAfterMs(), retry.getNotAfterMs());
        assertFalse(retry.getUpdateDevice().getFirstAttempt());
        assertTrue(retry.getUpdateDevice().getWaitedMs() > 0);
    }

    @Test
    void aDeviceDeleteIsOneOperationWhoseRetryKeepsItsIdentityAndTrustsTheAnswer() {
        loseFirstAnswer();
        connect();
        assertFalse(cache.devices().delete("d"));
        var first = node.arrivals().get(0).operation();
        assertEquals(DevicesDeleteRequest.newBuilder().setDevice("d").build(), first.getDeleteDevice());
        assertTrue(first.getNotAfterMs() > 0);
        assertEquals(first, lastArrival().operation());
    }

    @Test
    void aClusterBelowTheFloorIsRefusedUntilItIsFinalized() {
        node.featureLevel = Floor.LEVEL_MIN - 1;
        connect();
        var failure = assertThrows(HoldfastException.class, () -> cache.put("k", "v"));
        assertEquals(Floor.refusal(node.endpoint(), node.featureLevel), failure.details());
        assertEquals(List.of(Reason.REASON_INVALID, OUTCOME_REFUSED), List.of(failure.reason(), failure.outcome()));
        var stub = CacheGrpc.newBlockingStub(cache.channel());
        var ofStub = assertThrows(StatusRuntimeException.class, () -> stub.scan(ScanRequest.getDefaultInstance()));
        assertEquals(Status.Code.UNIMPLEMENTED, ofStub.getStatus().getCode());
        assertEquals(List.of(), node.arrivals());

        node.featureLevel = Floor.LEVEL_MIN;
        cache.async().get("k").handle((item, refusal) -> item).join(); // An earlier welcome may still be on its way.
        cache.put("k", "v");
    }

    @Test
    void aRowWithAPatchAndAnOversizedDeviceCallAreNotSent() {
        connect();
        assertThrows(
                IllegalArgumentException.class, () -> DeviceUpdate.row(1, "{}").andReported("{}"));
        var failure =
                assertThrows(HoldfastException.class, () -> cache.devices().get("d".repeat(5 << 20)));
        assertEquals(Reason.REASON_INVALID, failure.reason());
        assertEquals(List.of(), node.arrivals());
    }

    @Test
    void aWriteWhoseAnswerIsLostIsForwardedAndCountsOnce() {
        loseFirstAnswer();
        connect();
        assertEquals(1, cache.increment("n", 1));
        assertEquals(node.arrivals().get(0).operation(), lastArrival().operation());
        assertFalse(node.arrivals().get(0).frame().getForward());
        assertTrue(lastArrival().frame().getForward());
    }

    @Test
    void aWriteInDoubtIsNotSentToANewIncarnation() {
        node.fate = arrival -> {
            node.incarnation = 2;
            return Fate.SERVE_AND_BREAK_STREAM;
        };
        connect();
        var failure = assertThrows(HoldfastException.class, () -> cache.increment("n", 1));
        assertEquals(OUTCOME_UNKNOWN, failure.outcome());
        assertEquals(1, node.arrivals().size());
        node.fate = arrival -> Fate.SERVE;
        cache.put("k", "v");
    }

    @Test
    void aScanDoesNotContinueInANewIncarnation() {
        connect();
        var items = cache.scan("", Options.LINEARIZABLE);
        node.incarnation = 2;
        loseFirstAnswer();
        cache.get("k");
        var failure = assertThrows(HoldfastException.class, () -> items.limit(3).toList());
        assertEquals(holdfast.v1.Types.Reason.REASON_STOPPED, failure.reason());
        assertEquals(3, cache.scan("", Options.LINEARIZABLE).limit(3).toList().size());
    }

    @Test
    void aStrayNodeAtOneOfTwoEndpointsIsNotFollowedDuringAShortOutage() throws IOException {
        var down = new FakeNode();
        down.close();
        var endpoints = Endpoint.parseAll(node.endpoint() + "," + down.endpoint());
        var pipeline = new Pipeline(endpoints, new Credentials(null, null), FakeNode.settings(500, 60_000));
        pipeline.start();
        cache = new Holdfast<>(new Caller(pipeline, 0), new Operations<>(Codec.UTF8, Codec.UTF8));
        cache.put("k", "v");
        node.cluster = "other";
        loseFirstAnswer();
        assertThrows(HoldfastException.class, () -> cache.get("k"));
    }

    @Test
    void aBusyLeaderIsAskedAgainWithoutADetour() {
        var isFirst = new AtomicBoolean(true);
        node.fate = arrival -> isFirst.getAndSet(false) ? Fate.REFUSE_AS_BUSY : Fate.SERVE;
        connect();
        cache.put("k", "v");
        assertFalse(lastArrival().frame().getForward());
    }

    @Test
    void aNodeWithoutAMajorityBehindALoadBalancerIsLeft() {
        node.isBalanced = true;
        node.fate = arrival -> node.streams == 1 ? Fate.REFUSE_WITHOUT_QUORUM : Fate.SERVE;
        connect();
        assertEquals(1, cache.increment("n", 1));
    }

    @Test
    void aCallWithoutAnAnswerEndsAtItsDeadline() {
        node.fate = arrival -> Fate.HOLD;
        connect(Duration.ofMillis(100), Codec.UTF8);
        assertEquals(Reason.REASON_DEADLINE, failureOf(cache.async().get("k")).reason());
    }

    @Test
    void theShardKeepsItsRecordOfAWriteThatIsStillOpen() throws InterruptedException {
        connect();
        heldPut("a");
        cache.put("b", "v");
        long open = node.arrivals().get(0).operation().getSequence();
        assertEquals(open, lastArrival().frame().getAnsweredBelow());
    }

    @Test
    void asynchronousCallsOfAKeyTakeEffectInTheirOrder() {
        var refusesNextRead = new AtomicBoolean(true);
        node.fate = arrival ->
                arrival.operation().hasGet() && refusesNextRead.getAndSet(false) ? Fate.REFUSE_AS_BUSY : Fate.SERVE;
        connect();
        var reads = new ArrayList<CompletableFuture<String>>();
        for (int round = 0; round < 20; round++) {
            cache.async().put("k", "overwritten");
            cache.async().put("k", "" + round);
            reads.add(
                    cache.async().get("k").thenApply(item -> item.orElseThrow().value()));
        }
        for (int round = 0; round < reads.size(); round++)
            assertEquals("" + round, reads.get(round).join());
    }

    @Test
    void aRefusedWriteIsNotRetriedWhileALaterOneOfItsKeyIsInDoubt() throws InterruptedException {
        connect();
        heldPut("k");
        var earlier = cache.async().put("k", "earlier");
        var later = cache.async().put("k", "later");
        var fates = new ArrayDeque<>(List.of(Fate.REFUSE_AS_BUSY, Fate.SERVE_AND_BREAK_STREAM));
        node.fate = arrival -> fates.isEmpty() ? Fate.SERVE : fates.remove();
        node.release();
        later.join();
        assertEquals(OUTCOME_REFUSED, failureOf(earlier).outcome());
        assertEquals("later", cache.get("k").orElseThrow().value());
    }

    @Test
    void writesThatARetryHasAppliedOutOfOrderDoNotBothSucceed() throws InterruptedException {
        connect();
        heldPut("k");
        var earlier = cache.async().put("k", "earlier");
        var later = cache.async().put("k", "later");
        var fates = new ArrayDeque<>(List.of(Fate.IGNORE, Fate.SERVE_AND_BREAK_STREAM));
        node.fate = arrival -> fates.isEmpty() ? Fate.SERVE : fates.remove();
        node.release();
        earlier.join();
        assertEquals(OUTCOME_UNKNOWN, failureOf(later).outcome());
    }

    @Test
    void aWriteThatAForwardingNodeHasLeftInDoubtGetsNoNewTime() {
        var fates = new ArrayDeque<>(List.of(Fate.REFUSE_WITHOUT_QUORUM, Fate.TOO_LATE_IN_DOUBT));
        node.fate = arrival -> fates.isEmpty() ? Fate.SERVE : fates.remove();
        connect();
        var failure = assertThrows(HoldfastException.class, () -> cache.increment("n", 1));
        assertEquals(OUTCOME_UNKNOWN, failure.outcome());
    }

    private void connectForALateUnaryWrite(String field) {
        node.unaryFailure = Failures.unknown(Reason.REASON_TOO_LATE, "too late").toBuilder()
                .setField(field)
                .build();
        connect();
    }

    @Test
    void aLateUnaryWriteGetsANewIdentityIfTheNodeRulesOutAnEffect() {
        connectForALateUnaryWrite("request_id.not_after_ms");
        cache.deletePrefix("n");
        assertEquals(2, node.arrivals().size());
        assertTrue(lastArrival().operation().getSequence()
                > node.arrivals().get(0).operation().getSequence());
    }

    @Test
    void aLateUnaryWriteThatMayHaveHadAnEffectIsNotSentAgain() {
        connectForALateUnaryWrite("");
        var failure = assertThrows(HoldfastException.class, () -> cache.deletePrefix("n"));
        assertEquals(OUTCOME_UNKNOWN, failure.outcome());
        assertEquals(1, node.arrivals().size());
    }

    @Test
    void aRefusedWriteIsNotRetriedAfterALaterOneOfItsKeyHasSucceeded() throws InterruptedException {
        connect();
        heldPut("k");
        var earlier = cache.async().put("k", "earlier");
        var later = cache.async().put("k", "later");
        node.fate = arrival -> arrival.value().equals("earlier") ? Fate.REFUSE_AS_BUSY : Fate.SERVE;
        node.release();
        later.join();
        assertEquals(Reason.REASON_BUSY, failureOf(earlier).reason());
        assertEquals("later", cache.get("k").orElseThrow().value());
    }

    @Test
    void aStuckShardHoldsUpNoOther() throws InterruptedException {
        node.fate = arrival -> arrival.key().startsWith("z") ? Fate.HOLD : Fate.SERVE;
        connect();
        for (int number = 0; number < 40; number++) { // each in a frame of its own, and more than the window has
            cache.async().put("z" + number, "v");
            cache.put("a", "v");
        }
        assertTrue(node.arrivals().stream().noneMatch(arrival -> arrival.key().equals("z39")));
        node.fate = arrival -> Fate.SERVE;
        node.release();
        assertEquals("v", cache.get("z39").orElseThrow().value());
    }

    @Test
    void aCallbackMayWaitForOtherCalls() throws InterruptedException {
        connect();
        var put = heldPut("k");
        var callbacks = new ArrayList<CompletableFuture<Long>>();
        callbacks.add(put.thenApply(revision -> cache.increment("n", 1)));
        for (int number = 0; number < 50; number++) {
            callbacks.add(cache.async()
                    .get("k")
                    .thenApply(item -> cache.async().increment("n", 1).join()));
        }
        node.fate = arrival -> Fate.SERVE;
        node.release();
        assertEquals(
                51, callbacks.stream().map(CompletableFuture::join).distinct().count());
    }

    @Test
    void aFutureIsDecodedWithTheClassLoaderOfItsCaller() {
        var loaders = new CopyOnWriteArrayList<ClassLoader>();
        connect(Duration.ofMinutes(5), new Codec<>(Codec.UTF8.encode(), bytes -> {
            loaders.add(Thread.currentThread().getContextClassLoader());
            return bytes.toStringUtf8();
        }));
        cache.put("k", "v");
        var applications = List.of(new ClassLoader() {}, new ClassLoader() {});
        for (var loader : applications) {
            Thread.currentThread().setContextClassLoader(loader); // each test has a thread of its own
            cache.async().get("k").join();
        }
        assertEquals(applications, loaders);
    }

    @Test
    void afterCloseOnlyAWriteThatWasSentIsUnknown() throws InterruptedException {
        connect();
        var sent = heldPut("k");
        var waiting = cache.async().put("k", "waiting");
        cache.close();
        assertEquals(OUTCOME_UNKNOWN, failureOf(sent).outcome());
        assertEquals(OUTCOME_REFUSED, failureOf(waiting).outcome());
        assertEquals(OUTCOME_REFUSED, failureOf(cache.async().put("k", "late")).outcome());
    }

    @Test
    void aCancelledWriteIsNotSent() throws InterruptedException {
        connect();
        heldPut("k");
        cache.async().put("k", "cancelled").cancel(false);
        node.fate = arrival -> Fate.SERVE;
        node.release();
        assertEquals("held", cache.get("k").orElseThrow().value());
    }

    @Test
    void theContextOfACallerCancelsOnlyItsOwnCall() {
        var context = Context.current().withCancellation();
        node.fate = arrival -> {
            if (!arrival.key().equals("cancelled")) return Fate.SERVE;
            context.cancel(null);
            return Fate.HOLD;
        };
        connect();
        var failure = assertThrows(HoldfastException.class, () -> context.run(() -> cache.put("cancelled", "v")));
        assertEquals(OUTCOME_UNKNOWN, failure.outcome());
        cache.put("other", "v");
    }

    @Test
    void aSessionReadSendsOnlyTheEntryOfItsKey() {
        connect();
        cache.put("a", "v");
        long revision = cache.put("z", "v");
        cache.get("z", Options.SESSION);
        var token = lastArrival().frame().getToken();
        assertEquals("fake", token.getClusterId());
        assertEquals(1, token.getIncarnation());
        assertEquals(
                List.of(revision),
                token.getEntriesList().stream().map(TokenEntry::getIndex).toList());
    }

    @Test
    void aFalseTokenCostsOneLinearizableRead() throws IOException {
        connect();
        cache.put("a", "v");
        var token = Token.parseFrom(cache.exportToken()).toBuilder();
        token.getEntriesBuilder(0).setIndex(1_000_000);
        cache.importToken(token.build().toByteArray());
        for (var level : List.of(Level.LEVEL_LINEARIZABLE, Level.LEVEL_SESSION)) {
            assertEquals("v", cache.get("a", Options.SESSION).orElseThrow().value());
            assertEquals(level, lastArrival().operation().getGet().getLevel());
        }
    }

    @Test
    void tlsAtANodeWithoutItIsReportedAsThat() {
        cache = Holdfast.builder()
                .endpoints("https://" + node.endpoint())
                .timeout(Duration.ofMinutes(5))
                .connect();
        var failure = assertThrows(HoldfastException.class, () -> cache.get("k"));
        assertEquals(Reason.REASON_INVALID, failure.reason());
        assertTrue(failure.getMessage().contains("does not use TLS"), failure.getMessage());
    }

    @Test
    void aKeyWithAFullQueueDoesNotCrowdOutOthers() {
        var large = ByteString.copyFrom(new byte[1 << 20]);
        connect(Duration.ofMinutes(5), new Codec<>(text -> large, bytes -> ""));
        node.fate = arrival -> arrival.key().equals("busy") ? Fate.HOLD : Fate.SERVE;
        CompletableFuture<Long> last;
        do last = cache.async().put("busy", "", Options.IF_ABSENT);
        while (!last.isCompletedExceptionally());
        assertEquals(1, cache.async().put("other", "", Options.IF_ABSENT).join());
    }

    @Test
    void oneCallCanHaveItsOwnTimeout() {
        connect(Duration.ofMinutes(5), Codec.UTF8);
        node.fate = arrival -> Fate.HOLD;
        var patient = cache.async().get("k");
        var hasty = cache.withTimeout(Duration.ofMillis(20));
        assertThrows(HoldfastException.class, () -> hasty.get("k"));
        assertThrows(HoldfastException.class, () -> hasty.devices().get("k"));
        assertThrows(CompletionException.class, hasty.async().get("k")::join);
        assertFalse(patient.isDone());
    }
}
