package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import holdfast.v1.CacheOuterClass.Event;
import holdfast.v1.CacheOuterClass.Key;
import holdfast.v1.CacheOuterClass.WatchPrefixRequest;
import holdfast.v1.CacheOuterClass.WatchPrefixResponse;
import holdfast.v1.WatchGrpc;
import io.grpc.Status;
import io.grpc.StatusException;
import io.grpc.stub.BlockingClientCall;
import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** The existing keys and then each change once, also when nodes fail. One thread iterates, and any may close. */
public final class Watch<K, V> implements Iterable<Watch.Change<K, V>>, AutoCloseable {
    private static final long SILENCE_MS = 7000; // a node responds every 5 s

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
    private volatile BlockingClientCall<?, WatchPrefixResponse> call;
    private volatile boolean isClosed;

    Watch(Holdfast<K, V> client, Key prefix, boolean exact) {
        this.client = client;
        request = WatchPrefixRequest.newBuilder().setNamespace(prefix.getNamespace());
        request.setPrefix(prefix.getKey()).setExact(exact).setOrSnapshot(true);
        client.session.read(stub -> stub); // a wrong address is an error, but a later outage is waited out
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
        for (int failures = 1; !isOver(); failures++) {
            if (!received.isEmpty()) return received.remove();
            try {
                receive();
            } catch (StatusException | TimeoutException | InterruptedException | RuntimeException failure) {
                cancel();
                var last = node;
                node = null;
                if (failure instanceof RuntimeException ofCodec && last != null) throw ofCodec;
                if (failure instanceof InterruptedException)
                    Thread.currentThread().interrupt();
                var error = HoldfastException.of(failure).under(OUTCOME_REFUSED);
                if (request.getPoint().isEmpty()
                        && "limits.watches".equals(error.details().getField())) throw error;
                if (!isOver() && !client.session.waitOut(last, error, failures, Long.MAX_VALUE)) throw error;
            }
        }
        cancel();
        return null;
    }

    private void receive() throws StatusException, TimeoutException, InterruptedException {
        if (node == null) {
            node = client.session.nodes.pick();
            call = WatchGrpc.newBlockingV2Stub(node.channel).watchPrefix(request.build());
        }
        var response = call.read(SILENCE_MS, MILLISECONDS);
        if (response == null) throw Status.UNAVAILABLE.asException();
        var changes = response.getEventsList().stream().map(this::change).toList();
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
