package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Event;
import holdfast.v1.CacheOuterClass.WatchPrefixRequest;
import holdfast.v1.CacheOuterClass.WatchPrefixResponse;
import holdfast.v1.WatchGrpc;
import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.stream.Stream;

/**
 * The existing keys and then each change once, even when nodes fail. One thread iterates, and any may close. A SESSION
 * read of its client is never older than a change that it has shown.
 *
 * @param <K> the type of keys
 * @param <V> the type of values
 */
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

    private final Pipeline pipeline;
    private final Operations<K, V> operations;
    private final WatchPrefixRequest.Builder request;
    private final ResumingStream<WatchPrefixRequest, WatchPrefixResponse> responses;
    private final Queue<Change<K, V>> received = new ArrayDeque<>();
    private boolean isCaughtUp;

    Watch(Pipeline pipeline, Operations<K, V> operations, ByteString prefix, boolean isExact) {
        this.pipeline = pipeline;
        this.operations = operations;
        request = WatchPrefixRequest.newBuilder()
                .setNamespace(pipeline.namespace)
                .setPrefix(prefix)
                .setExact(isExact)
                .setOrSnapshot(true)
                .setWithToken(true);
        responses = new ResumingStream<>(pipeline, WatchGrpc.getWatchPrefixMethod(), request::build, SILENCE_MS);
    }

    /** Ends when the watch or its client is closed. A second loop continues the first. */
    @Override
    public Iterator<Change<K, V>> iterator() {
        return Stream.generate(this::next).takeWhile(Objects::nonNull).iterator();
    }

    /** Ends the iteration. */
    @Override
    public void close() {
        responses.close();
    }

    private Change<K, V> next() {
        while (received.isEmpty()) {
            var response = responses.next();
            if (response == null) return null;
            take(response);
        }
        return responses.isOver() ? null : received.remove();
    }

    private void take(WatchPrefixResponse response) {
        var changes = decode(response);
        if (response.hasToken()) pipeline.tokens.learn(response.getToken());
        else if (!changes.isEmpty() || response.getCaughtUp()) pipeline.tokens.markUnproven(pipeline.positions);

        // A node without a majority responds too, so only keys of the snapshot count as progress.
        if (response.getCaughtUp()) responses.noteEstablished();
        else if (changes.stream().anyMatch(change -> change.kind == Kind.SNAPSHOT)) responses.noteProgress();

        if (response.getStartOver()) {
            received.add(new Change<>(Kind.START_OVER, null, null, 0));
            isCaughtUp = false;
        }
        received.addAll(changes);
        if (response.getCaughtUp() && !isCaughtUp) {
            received.add(new Change<>(Kind.CAUGHT_UP, null, null, 0));
            isCaughtUp = true;
        }
        request.setPoint(response.getPoint());
    }

    private List<Change<K, V>> decode(WatchPrefixResponse response) {
        try {
            return response.getEventsList().stream().map(this::change).toList();
        } catch (RuntimeException ofCodec) {
            responses.restart(); // a later loop must not skip these changes
            throw ofCodec;
        }
    }

    private Change<K, V> change(Event event) {
        var kind = Kind.valueOf(event.getKind().name().replace("KIND_", ""));
        var value = event.hasValue() ? operations.values().decode().apply(event.getValue()) : null;
        return new Change<>(kind, operations.keys().decode().apply(event.getKey()), value, event.getRevision());
    }
}
