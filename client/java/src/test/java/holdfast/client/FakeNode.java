package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.DeleteRequest;
import holdfast.v1.CacheOuterClass.DeleteResponse;
import holdfast.v1.CacheOuterClass.FillRequest;
import holdfast.v1.CacheOuterClass.FillResponse;
import holdfast.v1.CacheOuterClass.GetTimeRequest;
import holdfast.v1.CacheOuterClass.GetTimeResponse;
import holdfast.v1.CacheOuterClass.IncrementRequest;
import holdfast.v1.CacheOuterClass.IncrementResponse;
import holdfast.v1.CacheOuterClass.LoadRequest;
import holdfast.v1.CacheOuterClass.LoadResponse;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.CacheOuterClass.ScanRequest;
import holdfast.v1.CacheOuterClass.ScanResponse;
import holdfast.v1.CacheOuterClass.StreamRequest;
import holdfast.v1.CacheOuterClass.StreamResponse;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Reason;
import holdfast.v1.Types.TokenEntry;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.StreamObserver;
import io.opentelemetry.api.OpenTelemetry;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.logging.Logger;

/** A node in this process, with the shards [, "m") and ["m", ) of "default". A test decides the fate of operations. */
public final class FakeNode extends CacheGrpc.CacheImplBase implements AutoCloseable {
    enum Fate {
        SERVE,
        /** Until {@link #release}. */
        HOLD,
        REFUSE_AS_BUSY,
        REFUSE_WITHOUT_QUORUM,
        /** It has no effect and no answer, like a failure whose answer is lost. */
        IGNORE,
        /** The node has forwarded it without an answer, and its clock has then stepped by an hour. */
        TOO_LATE_IN_DOUBT,
        SERVE_AND_BREAK_STREAM
    }

    /** An operation that has arrived. A unary one has an empty frame. */
    record Arrival(Operation operation, StreamRequest frame) {
        String key() {
            return operation.getKey().toStringUtf8();
        }

        String value() {
            return operation.getPut().getValue().toStringUtf8();
        }
    }

    private record WriteId(ByteString session, long sequence) {}

    private record Write(ByteString bytes, Result result) {}

    /** Logs a stack trace when a client speaks TLS to this node. The field keeps the logger, and so its level. */
    private static final Logger CONNECTION_LOG =
            Logger.getLogger("io.grpc.netty.shaded.io.grpc.netty.NettyServerTransport.connections");

    private static final ByteString CUT = ByteString.copyFromUtf8("m");

    volatile Function<Arrival, Fate> fate = arrival -> Fate.SERVE;
    volatile LoadRequest lastLoad;
    volatile int featureLevel = Floor.LEVEL_MIN;
    volatile String cluster = "fake";
    volatile long incarnation = 1;

    /** If it is set, the next delete of a prefix fails with it. */
    volatile Types.Error unaryFailure;

    /** If it is set, it answers every Load. */
    volatile LoadResponse loadResponse;

    /** Runs when a Load has claimed its key, before the answer. */
    volatile Runnable beforeLoadAnswer = () -> {};

    final BlockingQueue<FillRequest> fills = new LinkedBlockingQueue<>();

    /** True: the map lacks its address, as if the endpoint were a load balancer. */
    volatile boolean isBalanced;

    /** How many streams it has welcomed. */
    volatile int streams;

    final FakeWatches watches = new FakeWatches();

    private final Server server;
    private final int port;
    private final List<Arrival> arrivals = new ArrayList<>();
    private final List<Runnable> held = new ArrayList<>();
    private final Map<ByteString, Result> stored = new HashMap<>();
    private final Map<WriteId, Write> writes = new HashMap<>();
    private long revision;

    public FakeNode() throws IOException {
        this(0);
    }

    FakeNode(int wantedPort) throws IOException {
        CONNECTION_LOG.setLevel(java.util.logging.Level.WARNING);
        var loopback = new InetSocketAddress(InetAddress.getByName("127.0.0.1"), wantedPort);
        server = NettyServerBuilder.forAddress(loopback)
                .addService(this)
                .addService(watches)
                .directExecutor()
                .build();
        port = server.start().getPort();
    }

    static Settings settings(long timeoutMs, long firstTimeoutMs) {
        return new Settings(
                "default", timeoutMs, firstTimeoutMs, timeoutMs, Settings.Near.DEFAULT, OpenTelemetry.noop());
    }

    public String endpoint() {
        return "127.0.0.1:" + port;
    }

    /** Refuses the operations of streams, as a shard without a leader does. */
    public void refuseWhile(BooleanSupplier isDown) {
        fate = arrival -> isDown.getAsBoolean() ? Fate.REFUSE_WITHOUT_QUORUM : Fate.SERVE;
    }

    /** Sends GOAWAY and frees its port, which it returns, but keeps its streams. So does a proxy that reloads. */
    int stopListening() {
        server.shutdown();
        return port;
    }

    synchronized List<Arrival> arrivals() {
        return List.copyOf(arrivals);
    }

    /** The test's timeout ends the wait. */
    synchronized void awaitArrival(Predicate<Arrival> wanted) throws InterruptedException {
        while (arrivals.stream().noneMatch(wanted)) wait();
    }

    synchronized void release() {
        held.forEach(Runnable::run);
        held.clear();
    }

    @Override
    public void close() {
        server.shutdownNow();
    }

    /** Every page has one key, and names a next page. */
    @Override
    public void scan(ScanRequest request, StreamObserver<ScanResponse> responses) {
        var response = ScanResponse.newBuilder();
        response.getPageBuilder().setNext(CUT).addItemsBuilder().setKey(CUT);
        responses.onNext(response.build());
        responses.onCompleted();
    }

    @Override
    public StreamObserver<StreamRequest> stream(StreamObserver<StreamResponse> responses) {
        ((ServerCallStreamObserver<?>) responses).setOnCancelHandler(() -> {});
        return new StreamObserver<>() {
            private ByteString session;
            private boolean isBroken;

            @Override
            public void onNext(StreamRequest frame) {
                if (frame.hasHello()) session = frame.getHello().getSession();
                isBroken = isBroken || !take(session, frame, responses);
            }

            @Override
            public void onError(Throwable problem) {}

            @Override
            public void onCompleted() {}
        };
    }

    /** For the calls of generated stubs. */
    @Override
    public synchronized void increment(IncrementRequest request, StreamObserver<IncrementResponse> responses) {
        var operation = Operation.newBuilder()
                .setKey(request.getKey().getKey())
                .setIncrement(request.getIncrement())
                .build();
        arrivals.add(new Arrival(operation, StreamRequest.getDefaultInstance()));
        responses.onNext(IncrementResponse.newBuilder()
                .setNumber(write(ByteString.EMPTY, operation).getNumber())
                .build());
        responses.onCompleted();
    }

    /** Every prefix has one key. */
    @Override
    public synchronized void delete(DeleteRequest request, StreamObserver<DeleteResponse> responses) {
        var operation = Operation.newBuilder()
                .setSequence(request.getRequestId().getSequence())
                .setNotAfterMs(request.getRequestId().getNotAfterMs())
                .setDelete(request.getDelete())
                .build();
        arrivals.add(new Arrival(operation, StreamRequest.getDefaultInstance()));
        if (unaryFailure != null) {
            var trailers = new Metadata();
            trailers.put(Failures.DETAILS, unaryFailure);
            unaryFailure = null;
            responses.onError(Status.UNKNOWN.asException(trailers));
            return;
        }
        responses.onNext(DeleteResponse.newBuilder().setDeleted(1).build());
        responses.onCompleted();
    }

    /** Nobody waits for another load. A ticket is the revision of the marker. */
    @Override
    public synchronized void load(LoadRequest request, StreamObserver<LoadResponse> responses) {
        lastLoad = request;
        var key = request.getKey().getKey();
        if (!stored.containsKey(key) || stored.get(key).getRevision() == request.getRejectedRevision())
            store(key, Markers.LOADING);
        var found = stored.get(key);
        var response = LoadResponse.newBuilder().setRevision(found.getRevision());
        if (Markers.LOADING.equals(found.getValue())) {
            response.setState(LoadResponse.State.STATE_LOAD).setTicket("" + found.getRevision());
        } else {
            response.setState(LoadResponse.State.STATE_VALUE).setValue(found.getValue());
        }
        beforeLoadAnswer.run();
        responses.onNext(loadResponse == null ? response.build() : loadResponse);
        responses.onCompleted();
    }

    @Override
    public synchronized void fill(FillRequest request, StreamObserver<FillResponse> responses) {
        fills.add(request);
        var key = request.getKey().getKey();
        boolean isValid = stored.containsKey(key)
                && request.getTicket().equals("" + stored.get(key).getRevision());
        if (isValid && request.hasValue()) store(key, request.getValue());
        if (isValid && request.getAbsent()) store(key, Markers.ABSENT);
        responses.onNext(FillResponse.newBuilder().setStored(isValid).build());
        responses.onCompleted();
    }

    private void store(ByteString key, ByteString value) {
        revision++;
        stored.put(
                key, Result.newBuilder().setRevision(revision).setValue(value).build());
    }

    /** Its clock is an hour ahead of the client's. */
    @Override
    public void getTime(GetTimeRequest request, StreamObserver<GetTimeResponse> responses) {
        responses.onNext(GetTimeResponse.newBuilder()
                .setStampMs(System.currentTimeMillis() + 3_600_000)
                .build());
        responses.onCompleted();
    }

    /** False: it has broken the stream. */
    private synchronized boolean take(
            ByteString session, StreamRequest frame, StreamObserver<StreamResponse> responses) {
        if (frame.hasHello()) responses.onNext(welcome());
        if (frame.getPing())
            responses.onNext(StreamResponse.newBuilder().setPong(true).build());
        for (var operation : frame.getOperationsList()) {
            var arrival = new Arrival(operation, frame);
            arrivals.add(arrival);
            notifyAll();
            switch (fate.apply(arrival)) {
                case SERVE -> responses.onNext(serve(session, arrival));
                case HOLD -> held.add(() -> responses.onNext(serve(session, arrival)));
                case REFUSE_AS_BUSY -> responses.onNext(refusal(operation, Reason.REASON_BUSY));
                case REFUSE_WITHOUT_QUORUM -> responses.onNext(refusal(operation, Reason.REASON_NO_QUORUM));
                case IGNORE -> {}
                case TOO_LATE_IN_DOUBT -> {
                    var response = refusal(operation, Reason.REASON_TOO_LATE).toBuilder();
                    var answers = response.getAnswersBuilder(0).setStampMs(System.currentTimeMillis() + 3_600_000);
                    answers.getResultsBuilder(0).getErrorBuilder().setOutcome(Types.Outcome.OUTCOME_UNKNOWN);
                    responses.onNext(response.build());
                }
                case SERVE_AND_BREAK_STREAM -> {
                    serve(session, arrival);
                    responses.onError(Status.UNAVAILABLE.asException());
                    return false;
                }
            }
        }
        return true;
    }

    private StreamResponse welcome() {
        streams++;
        var response = StreamResponse.newBuilder();
        var welcome = response.getWelcomeBuilder().setClusterId(cluster).setIncarnation(incarnation);
        welcome.setNode(1).setFeatureLevel(featureLevel).setFramesInFlightMax(16);
        welcome.setTakesTraces(true);
        var shard = Types.Shard.newBuilder().setNamespace("default").setLeader(1);
        shard.addReplicasBuilder().setNode(1).setAddress(isBalanced ? "" : endpoint());
        welcome.getMapBuilder().addShards(shard.clone().setGroup(1).setEnd(CUT));
        welcome.getMapBuilder().addShards(shard.clone().setGroup(2).setStart(CUT));
        return response.build();
    }

    private StreamResponse serve(ByteString session, Arrival arrival) {
        var operation = arrival.operation();
        var token = tokenOf(operation.getKey());
        var level = operation.getGet().getLevel();
        boolean isBehind = arrival.frame().getToken().getEntriesList().stream()
                .anyMatch(entry -> entry.getGroup() == token.getGroup() && entry.getIndex() > revision);
        if (level == Level.LEVEL_SESSION && isBehind) return refusal(operation, Reason.REASON_LAGGING);
        var result = resultOf(session, operation);
        var answers = Answers.newBuilder().setNode(1).setLeader(1).setLevel(level);
        answers.setToken(tokenOf(operation.getKey()));
        answers.addResults(result.toBuilder().setSequence(operation.getSequence()));
        return StreamResponse.newBuilder().addAnswers(answers).build();
    }

    private Result resultOf(ByteString session, Operation operation) {
        if (operation.hasGet()) return stored.getOrDefault(operation.getKey(), Result.getDefaultInstance());
        if (!operation.hasGetDevice()) return write(session, operation);
        var found = Result.newBuilder();
        found.getGetDeviceBuilder().getDocumentBuilder().setVersion(1);
        return found.build();
    }

    private Result write(ByteString session, Operation operation) {
        var id = new WriteId(session, operation.getSequence());
        var bytes = comparedBytes(operation);
        var earlier = writes.get(id);
        if (earlier != null) {
            if (earlier.bytes().equals(bytes)) return earlier.result();
            var reused = Failures.unknown(Reason.REASON_SEQUENCE_REUSED, "other bytes");
            return Result.newBuilder().setError(reused).build();
        }
        revision++;
        var before = stored.getOrDefault(operation.getKey(), Result.getDefaultInstance());
        if (operation.getPut().hasIfRevision() && operation.getPut().getIfRevision() != before.getRevision()) {
            var failed = Failures.refused(Reason.REASON_CONDITION_FAILED, "another revision");
            return Result.newBuilder().setError(failed).build();
        }
        long sum = before.getNumber() + operation.getIncrement().getBy();
        var value = operation.hasPut() ? operation.getPut().getValue() : ByteString.copyFromUtf8("" + sum);
        var result = Result.newBuilder()
                .setRevision(revision)
                .setNumber(sum)
                .setTtlMs(operation.getPut().getTtlMs())
                .setValue(value)
                .build();
        if (operation.hasDelete()) stored.remove(operation.getKey());
        else stored.put(operation.getKey(), result);
        writes.put(id, new Write(bytes, result));
        return result;
    }

    /** Returns what must be equal in all attempts of a write. */
    private static ByteString comparedBytes(Operation operation) {
        var same = operation.toBuilder();
        if (same.hasUpdateDevice())
            same.getUpdateDeviceBuilder().clearWaitedMs().clearFirstAttempt();
        return same.build().toByteString();
    }

    private TokenEntry tokenOf(ByteString key) {
        boolean isLow = Places.compare(key, CUT) < 0;
        var span = Span.ofNamespace("default").places(isLow ? ByteString.EMPTY : CUT, isLow ? CUT : ByteString.EMPTY);
        return TokenEntry.newBuilder()
                .setStart(span.start())
                .setEnd(span.end())
                .setGroup(isLow ? 1 : 2)
                .setIndex(revision)
                .build();
    }

    private static StreamResponse refusal(Operation operation, Reason reason) {
        var response = StreamResponse.newBuilder();
        var result = response.addAnswersBuilder().setNode(1).addResultsBuilder();
        result.setSequence(operation.getSequence()).setError(Failures.refused(reason, "as the test wants"));
        return response.build();
    }
}
