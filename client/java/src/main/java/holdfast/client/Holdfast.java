package holdfast.client;

import static holdfast.client.Options.require;
import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;
import static holdfast.v1.Types.Reason.REASON_SEQUENCE_REUSED;

import com.google.protobuf.ByteString;
import holdfast.client.Options.ForIncrement;
import holdfast.client.Options.ForPut;
import holdfast.client.Options.Read;
import holdfast.client.Options.Ttl;
import holdfast.v1.CacheOuterClass.ScanPage;
import io.grpc.Channel;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;

/**
 * The keys of one namespace. All threads should share one client, because concurrent calls then share frames.
 *
 * <p>Calls block, and throw {@link HoldfastException}, or IllegalArgumentException before anything is sent. An
 * interrupt cancels a call. {@link #async} has calls that do not block.
 *
 * @param <K> the type of keys
 * @param <V> the type of values
 */
public final class Holdfast<K, V> implements AutoCloseable {
    private static final int WINDOW_CALLS = 1000;
    private static final int WINDOW_BYTES = 2 << 20;
    private static final int LOST_PAGES_MAX = 10;

    private final Caller caller;
    private final Pipeline pipeline;
    private final Operations<K, V> operations;

    /**
     * A key with its value.
     *
     * @param ttl what remains, if the key expires
     */
    public record Item<K, V>(K key, V value, long revision, Optional<Duration> ttl) {}

    /** Unless it is exact, the count is a lower bound: an answer was lost while shards were split or merged. */
    public record Deleted(long count, boolean isExact) {}

    Holdfast(Caller caller, Operations<K, V> operations) {
        this.caller = caller;
        pipeline = caller.pipeline();
        this.operations = operations;
    }

    /** Begins a client, with the settings of the variables HOLDFAST_*. */
    public static Builder builder() {
        return new Builder();
    }

    /** A view of this client whose calls return futures. */
    public AsyncHoldfast<K, V> async() {
        return new AsyncHoldfast<>(caller, operations);
    }

    /**
     * A view of this client whose calls have another timeout, except for watches and stubs. It is cheap enough to make
     * for one call. Closing it closes the client.
     */
    public Holdfast<K, V> withTimeout(Duration timeout) {
        return new Holdfast<>(new Caller(pipeline, Options.timeoutMs(timeout)), operations);
    }

    /**
     * Begins a cache for the rows of a database.
     *
     * @param prefix comes before each key, such as "user/". Nothing else may be stored under it.
     * @param ttl how long a value is cached
     */
    public CacheBuilder cache(String prefix, Duration ttl) {
        return new CacheBuilder(caller, prefix, ttl);
    }

    /** The device documents of this client's namespace. */
    public Devices devices() {
        return new Devices(caller);
    }

    /** Reads a key linearizably. */
    public Optional<Item<K, V>> get(K key) {
        return get(key, Options.LINEARIZABLE);
    }

    /** Reads a key at a level. */
    public Optional<Item<K, V>> get(K key, Read read) {
        var call = operations.get(key, read);
        return operations.itemOf(call.key, caller.call(call));
    }

    /** Returns the new revision. A condition that does not hold is CONDITION_FAILED. */
    public long put(K key, V value, ForPut... options) {
        return caller.call(operations.put(key, value, options)).getRevision();
    }

    /** Writes if the key has this revision; 0: if it does not exist. */
    public long compareAndSet(K key, long revision, V value, Ttl ttl) {
        return put(key, value, Options.ifRevision(revision), ttl);
    }

    /** Returns whether the key existed. */
    public boolean delete(K key) {
        return caller.call(operations.delete(key)).getDeleted() > 0;
    }

    /** Deletes the key if it has this revision. Otherwise CONDITION_FAILED. */
    public boolean delete(K key, long ifRevision) {
        return caller.call(operations.delete(key, ifRevision)).getDeleted() > 0;
    }

    /** Adds to a decimal number, and returns the sum. */
    public long increment(K key, long by, ForIncrement... options) {
        return caller.call(operations.increment(key, by, options)).getNumber();
    }

    /** Gives an existing key a new time to live. */
    public void touch(K key, Ttl ttl) {
        caller.call(operations.touch(key, ttl));
    }

    /** Like {@link #touch}, but returns whether the key exists. */
    public boolean renew(K key, Ttl ttl) {
        return caller.call(operations.touch(key, ttl)).getRevision() != 0;
    }

    /** Like {@code delete}, but write-behind also deletes the key's row, even if the key is not cached. */
    public boolean remove(K key) {
        return caller.call(operations.remove(key)).getDeleted() > 0;
    }

    /** Removes the key and its row if the key has this revision. Otherwise CONDITION_FAILED. */
    public boolean remove(K key, long ifRevision) {
        return caller.call(operations.remove(key, ifRevision)).getDeleted() > 0;
    }

    /** Begins a transaction on keys of one shard. */
    public Transaction<K, V> txn() {
        return new Transaction<>(caller, operations);
    }

    /** Reads any number of keys, not as a snapshot, and returns those that exist. Fails if any cannot be read. */
    public Map<K, Item<K, V>> getMany(Collection<K> wanted, Read read) {
        var keys = new ArrayList<>(wanted);
        var calls = keys.stream().map(key -> operations.get(key, read)).toList();
        callAll(calls);
        var items = new HashMap<K, Item<K, V>>();
        for (int row = 0; row < keys.size(); row++) {
            var result = calls.get(row).result;
            if (Operations.exists(result)) items.put(keys.get(row), operations.item(keys.get(row), result));
        }
        return items;
    }

    /** Writes any number of keys, but not atomically. If only some are stored, the outcome is UNKNOWN. */
    public void putMany(Map<K, V> entries, Ttl ttl) {
        var calls = new ArrayList<OperationCall>();
        entries.forEach((key, value) -> calls.add(operations.put(key, value, ttl)));
        callAll(calls);
    }

    /** The keys with a prefix, fetched as they are needed. Each page is consistent, but the whole is not a snapshot. */
    public Stream<Item<K, V>> scan(K prefix, Read read) {
        var bytes = operations.bytesOf(prefix);
        var calls = new RangeCalls.Pages(caller);
        Function<ByteString, ScanPage> fetch = from -> calls.call(new RangeCalls.Scan(bytes, from, read.get()));
        UnaryOperator<ScanPage> next = page -> page.getNext().isEmpty() ? null : fetch.apply(page.getNext());
        var pages = Stream.iterate(fetch.apply(ByteString.EMPTY), Objects::nonNull, next);
        return pages.flatMap(page -> page.getItemsList().stream())
                .filter(row -> !pipeline.markers.hide(row.getKey(), row.getValue()))
                .map(operations::item);
    }

    /** Deletes page by page, not atomically. */
    public Deleted deletePrefix(K prefix) {
        var bytes = operations.bytesOf(prefix);
        require(!bytes.isEmpty(), "the prefix is empty, which would delete all keys");
        var calls = new RangeCalls.Pages(caller);
        var from = ByteString.EMPTY;
        long count = 0;
        int lostPages = 0;
        boolean isExact = true;
        while (true) {
            try {
                var page = calls.call(new RangeCalls.DeletePage(bytes, from));
                count += page.getDeleted();
                isExact &= !page.getUncounted();
                if (!page.getMore()) return new Deleted(count, isExact);
                if (!page.getNext().isEmpty()) from = page.getNext();
            } catch (HoldfastException error) {
                boolean haveShardsChanged = error.reason() == REASON_SEQUENCE_REUSED; // between two attempts
                if (!haveShardsChanged || lostPages == LOST_PAGES_MAX) {
                    throw count > 0 || !isExact ? error.withOutcome(OUTCOME_UNKNOWN) : error;
                }
                pipeline.tokens.markUnproven(pipeline.positions); // the lost answer had the token
                lostPages++;
                isExact = false;
            }
        }
    }

    /** Watches the keys with a prefix. */
    public Watch<K, V> watch(K prefix) {
        return watchFrom(prefix, new byte[0]);
    }

    /**
     * Continues after the {@link Watch#point} of an earlier watch of the same prefix, also in another process. It shows
     * what was missed, up to CAUGHT_UP. If the cluster no longer has that, or the point is empty, it starts over.
     */
    public Watch<K, V> watchFrom(K prefix, byte[] point) {
        return new Watch<>(pipeline, operations, operations.bytesOf(prefix), false, ByteString.copyFrom(point));
    }

    /** Watches one key. */
    public Watch<K, V> watchKey(K key) {
        return new Watch<>(pipeline, operations, operations.bytesOf(key), true, ByteString.EMPTY);
    }

    /** What this client has read, written, watched and imported, for a client in any language. */
    public byte[] exportToken() {
        return pipeline.tokens.export();
    }

    /** SESSION reads now see what the token's client has seen. Another cluster's fails here, or in the next read. */
    public void importToken(byte[] token) {
        pipeline.tokens.claim(token);
    }

    /**
     * For generated stubs. It has TLS and the API token, waits for a node that answers, and retries no call. Where a
     * request without a namespace would mean "default", it gets this client's.
     */
    public Channel channel() {
        return new StubChannel(pipeline);
    }

    /** Ends all calls and watches. It first waits up to the timeout for invalidations that are not confirmed. */
    @Override
    public void close() {
        pipeline.close();
    }

    /** Makes the calls in bounded windows. After a window with a failure, it throws the first one. */
    private void callAll(List<OperationCall> calls) {
        for (var call : calls) {
            if (call.problem() != null) throw new HoldfastException(call.problem());
        }
        boolean mayHaveWritten = false;
        int start = 0;
        while (start < calls.size()) {
            var window = calls.subList(start, windowEnd(calls, start));
            caller.callAll(window);
            OperationCall firstFailed = null;
            for (var call : window) {
                if (call.failure != null && firstFailed == null) firstFailed = call;
                mayHaveWritten |= call.isWrite() && (call.failure == null || call.isInDoubt);
            }
            if (firstFailed != null) {
                var outcome = mayHaveWritten ? OUTCOME_UNKNOWN : OUTCOME_REFUSED;
                throw new HoldfastException(Failures.withOutcome(firstFailed.failure, outcome));
            }
            start += window.size();
        }
    }

    private static int windowEnd(List<OperationCall> calls, int start) {
        int end = start;
        int bytes = 0;
        while (end < calls.size() && end - start < WINDOW_CALLS && bytes < WINDOW_BYTES) {
            bytes += calls.get(end).size();
            end++;
        }
        return end;
    }
}
