package holdfast.client;

import static holdfast.client.Nodes.nowMs;
import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Reason.REASON_DEADLINE;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import holdfast.v1.CacheOuterClass.Event;
import holdfast.v1.CacheOuterClass.Key;
import holdfast.v1.CacheOuterClass.WatchPrefixRequest;
import holdfast.v1.CacheOuterClass.WatchPrefixResponse;
import holdfast.v1.WatchGrpc;
import io.grpc.Status;
import io.grpc.StatusException;
import io.grpc.stub.BlockingClientCall;
import java.util.*;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** The existing keys and then each change once, also when nodes fail. One thread iterates, and any may close. */
public final class Watch<K, V> implements Iterable<Watch.Change<K, V>>, AutoCloseable {
    private static final long SILENCE_MS = 7000; // a node responds every 5 s
    private static final long FOREVER_MS = Long.MAX_VALUE / 2;
    private static final String STALLED =
            "the watch has not caught up within the timeout: see whether each shard has a majority";

    /** START_OVER: forget all keys. They follow as SNAPSHOT, and are complete at CAUGHT_UP. */
    public enum Kind {
        START_OVER,
        SNAPSHOT,
        CAUGHT_UP,
        PUT,
        DELETED,
        EXPIRED,
        EVICTED,
        TOUCHED
    }

    /** START_OVER and CAUGHT_UP have no key. Only SNAPSHOT and PUT have a value. */
    public record Change<K, V>(Kind kind, K key, V value, long revision) {}

    private final Holdfast<K, V> client;
    private final WatchPrefixRequest.Builder request;
    private final Queue<Change<K, V>> received = new ArrayDeque<>();
    private Nodes.Node node;
    private boolean isCaughtUp;
    private long patienceMs = 2000; // for the first response of a call: its node may be frozen
    private long leftMs; // of the timeout, which holds until the first CAUGHT_UP
    private volatile BlockingClientCall<?, WatchPrefixResponse> call;
    private volatile boolean isClosed;

    Watch(Holdfast<K, V> client, Key prefix, boolean exact) {
        this.client = client;
        request = WatchPrefixRequest.newBuilder().setNamespace(prefix.getNamespace());
        request.setPrefix(prefix.getKey()).setExact(exact).setOrSnapshot(true);
        leftMs = client.session.deadline() - nowMs();
    }

    /** Ends when the watch or its client is closed. A second loop continues the first. */
    @Override
    public Iterator<Change<K, V>> iterator() {
        return Stream.generate(this::next).takeWhile(Objects::nonNull).iterator();
    }

    @Override
    public void close() {
        isClosed = true;
        cancel();
    }

    private void cancel() {
        if (call != null) call.cancel("the watch has left this call", null);
    }

    private boolean isOver() {
        return isClosed || client.session.nodes.isClosed;
    }

    private Change<K, V> next() {
        long deadline = nowMs() + leftMs;
        for (int failures = 1; !isOver(); failures++) {
            if (!received.isEmpty()) return received.remove();
            try {
                receive(deadline);
            } catch (StatusException | TimeoutException | InterruptedException | RuntimeException failure) {
                cancel();
                var last = node;
                node = null;
                if (failure instanceof RuntimeException ofCodec && last != null) throw ofCodec;
                if (failure instanceof InterruptedException)
                    Thread.currentThread().interrupt();
                var error = failure instanceof TimeoutException
                        ? new HoldfastException(REASON_DEADLINE, OUTCOME_REFUSED, STALLED)
                        : HoldfastException.of(failure).under(OUTCOME_REFUSED);
                if (!isOver() && !client.session.waitOut(last, error, failures, deadline) && !isOver()) throw error;
            }
        }
        cancel();
        return null;
    }

    private void receive(long deadline) throws StatusException, TimeoutException, InterruptedException {
        leftMs = deadline - nowMs();
        long waitMs = Math.min(node == null ? patienceMs : SILENCE_MS, leftMs);
        if (node == null) {
            node = client.session.nodes.pick();
            call = WatchGrpc.newBlockingV2Stub(node.channel).watchPrefix(request.build());
            patienceMs = Math.min(2 * patienceMs, SILENCE_MS);
        }
        var response = call.read(waitMs, MILLISECONDS);
        if (response == null) throw Status.UNAVAILABLE.asException();
        var changes = response.getEventsList().stream().map(this::change).toList();
        // A node without a majority responds too, so only keys of the snapshot count as progress.
        if (response.getCaughtUp()) leftMs = FOREVER_MS;
        else if (changes.stream().noneMatch(change -> change.kind == Kind.SNAPSHOT)) leftMs = deadline - nowMs();
        if (response.getStartOver()) received.add(new Change<>(Kind.START_OVER, null, null, 0));
        isCaughtUp &= !response.getStartOver();
        received.addAll(changes);
        if (response.getCaughtUp() && !isCaughtUp) received.add(new Change<>(Kind.CAUGHT_UP, null, null, 0));
        isCaughtUp |= response.getCaughtUp();
        request.setPoint(response.getPoint());
    }

    private Change<K, V> change(Event event) {
        var kind = Kind.valueOf(event.getKind().name().replace("KIND_", ""));
        var value = event.hasValue() ? client.values.decode().apply(event.getValue()) : null;
        return new Change<>(kind, client.keys.decode().apply(event.getKey()), value, event.getRevision());
    }
}
