package holdfast.client;

import static holdfast.client.Nodes.nowMs;
import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;
import static holdfast.v1.Types.Reason.*;

import com.google.protobuf.ByteString;
import com.google.protobuf.Message;
import holdfast.v1.CacheGrpc.CacheBlockingStub;
import holdfast.v1.CacheOuterClass.GetTimeRequest;
import holdfast.v1.CacheOuterClass.Header;
import holdfast.v1.CacheOuterClass.Key;
import holdfast.v1.CacheOuterClass.RequestId;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Token;
import io.grpc.Context;
import io.grpc.StatusRuntimeException;
import java.security.SecureRandom;
import java.util.NavigableSet;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;

/** Repeats calls. All attempts of a write have one request id, so it takes effect at most once. */
final class Session {
    private static final long FIRST_ATTEMPT_MS = 1000;
    private static final long LAST_ATTEMPT_MS = 50; // a shorter one would only turn a refusal into an unknown outcome
    private static final long CLOCK_MARGIN_MS = 1000;

    final Nodes nodes;
    final SessionToken token = new SessionToken();
    private final long timeoutMs;
    private final long firstTimeoutMs;
    private final ByteString id;
    private final NavigableSet<Long> unanswered = new ConcurrentSkipListSet<>();
    private long nextSequence = 1;
    /** The cluster's time minus nowMs(). */
    private volatile Long clock;

    /** doubts: how many attempts may have had an effect. */
    record Write(RequestId id, AtomicInteger doubts) {}

    Session(Nodes nodes, long timeoutMs, long firstTimeoutMs) {
        this.nodes = nodes;
        this.timeoutMs = timeoutMs;
        this.firstTimeoutMs = firstTimeoutMs;
        var random = new byte[16];
        new SecureRandom().nextBytes(random);
        id = ByteString.copyFrom(random);
    }

    /** Takes the time and the token from an answer's header, if it has one. */
    <T> T learn(T answer) {
        if (!(answer instanceof Message message)) return answer;
        var field = message.getDescriptorForType().findFieldByName("header");
        if (field != null && message.getField(field) instanceof Header header) {
            if (header.getStampMs() != 0) clock = header.getStampMs() - nowMs();
            token.learn(header.getToken());
        }
        return answer;
    }

    <T> T read(Function<CacheBlockingStub, T> attempt) {
        return retry(attempt, deadline(), null);
    }

    /** Gives the request the session's token first, if its level needs that. */
    <T> T read(Options.Read read, Consumer<Token> setToken, Function<CacheBlockingStub, T> attempt) {
        if (read.get().getLevel() != Level.LEVEL_SESSION) return read(attempt);
        var seen = token.forRead();
        setToken.accept(seen);
        try {
            return read(attempt);
        } catch (HoldfastException error) {
            if (error.reason() == REASON_BAD_TOKEN) token.forget(seen);
            throw error;
        }
    }

    <T> T write(Key key, int rows, BiFunction<CacheBlockingStub, Write, T> attempt) {
        long deadline = deadline();
        long offset = clock != null ? clock : askTime(key, deadline);
        for (boolean isFirst = true; ; isFirst = false) {
            long began = nowMs();
            var write = begin(rows, offset + deadline + CLOCK_MARGIN_MS);
            try {
                return retry(stub -> attempt.apply(stub, write), deadline, write.doubts);
            } catch (HoldfastException error) {
                // The monotonic clock stands still while a machine sleeps. A new id is safe if the old was never valid.
                boolean isLate = error.reason() == REASON_TOO_LATE; // this answer itself counts as a doubt
                boolean isTime = isLate || error.details().getField().endsWith("not_after_ms");
                if (!isFirst || !isTime || write.doubts.get() > (isLate ? 1 : 0)) throw error;
                try {
                    offset = askTime(key, deadline);
                } catch (HoldfastException later) {
                    throw later.under(error.outcome());
                }
                if (isLate && offset + began <= write.id.getNotAfterMs()) throw error;
            } finally {
                unanswered.remove(write.id.getSequence());
            }
        }
    }

    long deadline() {
        return nowMs() + (clock == null ? firstTimeoutMs : timeoutMs);
    }

    private synchronized Write begin(int rows, long notAfterMs) {
        var name = RequestId.newBuilder().setSession(id).setSequence(nextSequence);
        unanswered.add(nextSequence);
        nextSequence += rows;
        name.setNotAfterMs(notAfterMs).setAnsweredBelow(unanswered.first());
        return new Write(name.build(), new AtomicInteger());
    }

    private long askTime(Key key, long deadline) {
        var request = GetTimeRequest.newBuilder().setKey(key).build();
        return clock = retry(stub -> stub.getTime(request), deadline, null).getStampMs() - nowMs();
    }

    private <T> T retry(Function<CacheBlockingStub, T> attempt, long deadline, AtomicInteger doubts) {
        long attemptMs = FIRST_ATTEMPT_MS;
        HoldfastException cause = null;
        for (int failures = 1; ; failures++) {
            Nodes.Node node = null;
            try {
                if (isCancelled())
                    throw new HoldfastException(REASON_STOPPED, OUTCOME_REFUSED, "the call is cancelled");
                node = nodes.pick();
                return learn(attempt.apply(node.stub(Math.min(attemptMs, deadline - nowMs()))));
            } catch (StatusRuntimeException | HoldfastException failure) {
                var error = HoldfastException.of(failure);
                var reason = error.reason();
                if (doubts != null && error.outcome() != OUTCOME_REFUSED) doubts.incrementAndGet();
                if (reason != REASON_DEADLINE || cause == null || cause.reason() == reason) cause = error;
                if (node != null && reason == REASON_DEADLINE) attemptMs += attemptMs / 2;
                if (!waitOut(node, error, failures, deadline - Math.min(LAST_ATTEMPT_MS, timeoutMs / 10))) {
                    throw cause.under(doubts != null && doubts.get() > 0 ? OUTCOME_UNKNOWN : OUTCOME_REFUSED);
                }
            }
        }
    }

    private static boolean isCancelled() {
        return Thread.currentThread().isInterrupted() || Context.current().isCancelled();
    }

    /** Pauses before the next attempt. False: there must be none. */
    boolean waitOut(Nodes.Node node, HoldfastException error, int failures, long deadline) {
        if (!error.mayPass() || nodes.isClosed || isCancelled()) return false;
        if (node != null) nodes.failed(node, error.reason());
        double leastMs = Math.max(error.details().getRetryAfterMs(), Math.min(100, Math.pow(2, failures)));
        long pauseMs = (long) (leastMs * (1 + Math.random() / 2));
        if (nowMs() + pauseMs > deadline) return false;
        try {
            Thread.sleep(pauseMs);
            return true;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
