package holdfast.client;

import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.Header;
import holdfast.v1.CacheOuterClass.RequestId;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Token;
import io.grpc.MethodDescriptor;
import java.util.function.Consumer;

/** One attempt of a call outside the stream. It gives the call what its request needs, and takes the outcome. */
final class UnaryAttempt {
    private final Pipeline pipeline;
    private final Call<?> call;
    private final Connection connection;
    private final long timeoutMs;

    UnaryAttempt(Pipeline pipeline, Call<?> call, Connection connection, long timeoutMs) {
        this.pipeline = pipeline;
        this.call = call;
        this.connection = connection;
        this.timeoutMs = timeoutMs;
    }

    String namespace() {
        return pipeline.namespace;
    }

    Connection connection() {
        return connection;
    }

    RequestId requestId() {
        return pipeline.session.requestId(call);
    }

    /** The level of this attempt of a read. If that is SESSION, it also sets the token. */
    Get freshness(Consumer<Token> setToken) {
        if (call.mustBeLinearizable) return Options.LINEARIZABLE.get();
        if (!call.isSessionRead()) return call.freshness();
        var entries = new RangeMap();
        pipeline.sender.collectToken(call, entries);
        if (call.mustBeLinearizable) return Options.LINEARIZABLE.get();
        setToken.accept(pipeline.tokens.toToken(entries));
        return call.freshness();
    }

    /** @param onResponse must end the attempt, by {@link #succeed} or {@link #proceed} */
    <Q, R> void start(MethodDescriptor<Q, R> method, Q request, Consumer<R> onResponse) {
        start(method, request, onResponse, late -> {});
    }

    /** @param onLateResponse takes the response instead if the call has ended meanwhile */
    <Q, R> void start(MethodDescriptor<Q, R> method, Q request, Consumer<R> onResponse, Consumer<R> onLateResponse) {
        pipeline.sender.unaryCallStarted();
        Consumer<R> responded = response -> {
            pipeline.sender.unaryCallEnded();
            if (call.isEnded) onLateResponse.accept(response);
            else onResponse.accept(response);
        };
        connection.call(method, request, call.traceHeaders(), timeoutMs, responded, this::fail);
    }

    /** Takes the token and the time of a response. */
    void learn(Header header) {
        call.servedAt = header.getLevelValue();
        var token = header.getToken();
        pipeline.tokens.learn(token);
        boolean isProof = header.getLevel() == Level.LEVEL_LINEARIZABLE && !call.isWrite();
        if (isProof) pipeline.tokens.prove(token, call.latestClaim);
        if (token.getEntriesCount() == 1 && call.generation == pipeline.nodes.generation) {
            pipeline.router.answeredBy(token.getEntries(0).getGroup(), header.getStampMs(), Clock.nowMs());
        }
    }

    void succeed() {
        pipeline.results.succeeded(call);
    }

    /** The call has a further step, which is routed like a new attempt. */
    void proceed() {
        pipeline.results.proceed(call);
    }

    private void fail(Types.Error failure) {
        pipeline.sender.unaryCallEnded();
        if (call.isEnded) return;
        if (Failures.revealsState(failure)) markUnproven(); // a status has no token
        pipeline.results.failed(call, failure, new Results.Origin(connection, true, true, 0));
    }

    /** Notes that the caller learns something which no token covers. */
    void markUnproven() {
        pipeline.tokens.markUnproven(pipeline.sender.shardPositionsOf(call));
    }
}
