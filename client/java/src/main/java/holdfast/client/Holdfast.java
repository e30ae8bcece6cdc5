package holdfast.client;

import static holdfast.client.Options.require;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;
import static holdfast.v1.Types.Reason.REASON_SEQUENCE_REUSED;

import com.google.protobuf.ByteString;
import holdfast.client.Options.ForIncrement;
import holdfast.client.Options.ForPut;
import holdfast.client.Options.Read;
import holdfast.client.Options.Ttl;
import holdfast.v1.CacheGrpc.CacheBlockingStub;
import holdfast.v1.CacheOuterClass.Delete;
import holdfast.v1.CacheOuterClass.DeleteRequest;
import holdfast.v1.CacheOuterClass.DeleteResponse;
import holdfast.v1.CacheOuterClass.GetManyRequest;
import holdfast.v1.CacheOuterClass.GetRequest;
import holdfast.v1.CacheOuterClass.IncrementRequest;
import holdfast.v1.CacheOuterClass.Key;
import holdfast.v1.CacheOuterClass.KeyValue;
import holdfast.v1.CacheOuterClass.Put;
import holdfast.v1.CacheOuterClass.PutManyRequest;
import holdfast.v1.CacheOuterClass.PutRequest;
import holdfast.v1.CacheOuterClass.PutRow;
import holdfast.v1.CacheOuterClass.RequestId;
import holdfast.v1.CacheOuterClass.ScanPage;
import holdfast.v1.CacheOuterClass.ScanRequest;
import holdfast.v1.CacheOuterClass.TouchRequest;
import io.grpc.*;
import java.time.Duration;
import java.util.*;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;

/**
 * The keys of one namespace. All threads can share one client. Calls block, and throw {@link HoldfastException}, or
 * IllegalArgumentException before anything is sent.
 */
public final class Holdfast<K, V> implements AutoCloseable {
    private static final int ROWS_MAX = 1000;
    private static final int LOST_PAGES_MAX = 10;
    private static final int BATCH_BYTES = 2 << 20; // one more row still fits a request

    final Session session;
    final Codec<K> keys;
    final Codec<V> values;
    private final String namespace;

    /** ttl: what remains, if the key expires. */
    public record Item<K, V>(K key, V value, long revision, Optional<Duration> ttl) {}

    /** Unless it is exact, the count is a lower bound: an answer was lost while shards were split or merged. */
    public record Deleted(long count, boolean isExact) {}

    Holdfast(Session session, String namespace, Codec<K> keys, Codec<V> values) {
        this.session = session;
        this.namespace = namespace;
        this.keys = keys;
        this.values = values;
    }

    public static Builder builder() {
        return new Builder();
    }

    public Optional<Item<K, V>> get(K key) {
        return get(key, Options.LINEARIZABLE);
    }

    public Optional<Item<K, V>> get(K key, Read read) {
        var request = GetRequest.newBuilder().setKey(key(key)).setGet(read.get());
        var answer = session.read(read, request::setToken, stub -> stub.get(request.build()));
        return answer.getFound() ? Optional.of(item(answer.getItem())) : Optional.empty();
    }

    /** Returns the new revision. A condition that does not hold is CONDITION_FAILED. */
    public long put(K key, V value, ForPut... options) {
        var request = PutRequest.newBuilder().setKey(key(key)).setPut(putOf(value, options));
        return write(request.getKey(), request::setRequestId, stub -> stub.put(request.build()))
                .getRevision();
    }

    /** Writes if the key has this revision; 0: if it does not exist. */
    public long compareAndSet(K key, long revision, V value, Ttl ttl) {
        return put(key, value, Options.ifRevision(revision), ttl);
    }

    /** Returns whether the key existed. */
    public boolean delete(K key) {
        return remove(key(key), Delete.newBuilder()).getDeleted() > 0;
    }

    public boolean delete(K key, long ifRevision) {
        return remove(key(key), Delete.newBuilder().setIfRevision(ifRevision)).getDeleted() > 0;
    }

    /** Returns the sum. */
    public long increment(K key, long by, ForIncrement... options) {
        var request = IncrementRequest.newBuilder().setKey(key(key)).setIncrement(Options.increment(by, options));
        return write(request.getKey(), request::setRequestId, stub -> stub.increment(request.build()))
                .getNumber();
    }

    /** Gives an existing key a new time to live. */
    public void touch(K key, Ttl ttl) {
        var request = TouchRequest.newBuilder().setKey(key(key));
        request.getTouchBuilder().setTtlMs(ttl.ms);
        write(request.getKey(), request::setRequestId, stub -> stub.touch(request.build()));
    }

    public Transaction<K, V> txn() {
        return new Transaction<>(this);
    }

    /** Those of any number of keys that exist, not read at one moment. Fails if one of them cannot be read. */
    public Map<K, Item<K, V>> getMany(Collection<K> wanted, Read read) {
        var open = new ArrayDeque<>(wanted);
        var items = new HashMap<K, Item<K, V>>();
        while (!open.isEmpty()) { // this ends, because a call fails unless one of its rows succeeds
            var request = GetManyRequest.newBuilder().setNamespace(namespace).setGet(read.get());
            open.stream().limit(ROWS_MAX).map(keys.encode()).forEach(request::addKeys);
            var answer = session.read(read, request::setToken, stub -> stub.getMany(request.build()));
            for (var row : answer.getResultsList()) {
                var key = open.remove();
                if (row.hasError()) open.add(key);
                else if (row.hasValue()) items.put(key, item(key, row.getValue(), row.getRevision(), row.getTtlMs()));
            }
        }
        return items;
    }

    /** Writes any number of keys, but not atomically. If only some are stored, the outcome is UNKNOWN. */
    public void putMany(Map<K, V> entries, Ttl ttl) {
        var rows = new ArrayList<PutRow>();
        entries.forEach((key, value) -> rows.add(PutRow.newBuilder()
                .setKey(key(key).getKey())
                .setPut(putOf(value, ttl))
                .build()));
        for (int start = 0, end = 0; start < rows.size(); start = end) {
            int size = 0;
            while (end < rows.size() && end - start < ROWS_MAX && size < BATCH_BYTES) {
                size += rows.get(end++).getSerializedSize();
            }
            try {
                putRows(rows.subList(start, end));
            } catch (HoldfastException error) {
                throw start > 0 ? error.under(OUTCOME_UNKNOWN) : error;
            }
        }
    }

    /** A retry begins at the first row that has failed, and each row keeps its sequence. */
    private void putRows(List<PutRow> rows) {
        var open = new ArrayDeque<>(rows);
        var first = Key.newBuilder().setNamespace(namespace).setKey(rows.get(0).getKey());
        session.write(first.build(), rows.size(), (stub, write) -> {
            var id = write.id().toBuilder().setSequence(write.id().getSequence() + rows.size() - open.size());
            var request = PutManyRequest.newBuilder().setNamespace(namespace).setRequestId(id);
            var answer = session.learn(stub.putMany(request.addAllRows(open).build()));
            write.doubts().incrementAndGet(); // some rows are stored
            for (var row : answer.getResultsList()) {
                if (row.hasError()) throw new HoldfastException(row.getError());
                open.remove();
            }
            return answer;
        });
    }

    /** The keys with a prefix, fetched as they are needed. Each page is consistent, but the whole is no snapshot. */
    public Stream<Item<K, V>> scan(K prefix, Read read) {
        var request = ScanRequest.newBuilder().setNamespace(namespace);
        var scan = request.getScanBuilder().setLimit(ROWS_MAX);
        scan.setLevel(read.get().getLevel()).setBoundMs(read.get().getBoundMs());
        scan.setOrLinearizable(read.get().getOrLinearizable());
        scan.getRangeBuilder().setPrefix(keys.encode().apply(prefix));
        Function<ByteString, ScanPage> fetch = from -> {
            scan.setFrom(from);
            var answer = session.read(read, request::setToken, stub -> stub.scan(request.build()));
            return answer.getPage();
        };
        UnaryOperator<ScanPage> next = page -> page.getNext().isEmpty() ? null : fetch.apply(page.getNext());
        var pages = Stream.iterate(fetch.apply(ByteString.EMPTY), Objects::nonNull, next);
        return pages.flatMap(page -> page.getItemsList().stream()).map(this::item);
    }

    /** Deletes page by page, not atomically. */
    public Deleted deletePrefix(K prefix) {
        var key = key(prefix);
        require(!key.getKey().isEmpty(), "the prefix is empty, which would delete all keys");
        var delete = Delete.newBuilder().setPaged(true);
        var places = delete.getRangeBuilder().setPrefix(key.getKey()).getPlacesBuilder();
        boolean isExact = true;
        for (long count = 0, lost = 0; ; ) {
            try {
                var page = remove(key.toBuilder().clearKey().build(), delete);
                count += page.getDeleted();
                isExact &= !page.getUncounted();
                if (!page.getMore()) return new Deleted(count, isExact);
                if (!page.getNext().isEmpty()) places.setStart(page.getNext());
            } catch (HoldfastException error) {
                // The page's shards have changed between two attempts.
                if (error.reason() == REASON_SEQUENCE_REUSED && lost++ < LOST_PAGES_MAX) isExact = false;
                else throw count > 0 || !isExact ? error.under(OUTCOME_UNKNOWN) : error;
            }
        }
    }

    public Watch<K, V> watch(K prefix) {
        return new Watch<>(this, key(prefix), false);
    }

    public Watch<K, V> watchKey(K key) {
        return new Watch<>(this, key(key), true);
    }

    /** What this client has read and written, for a client in any language. */
    public byte[] exportToken() {
        return session.token.export();
    }

    /** SESSION reads now see what the token's client has seen. Another cluster's fails here, or in the next read. */
    public void importToken(byte[] token) {
        session.token.merge(token);
    }

    /** For the stubs of other services. It has TLS and the API token, waits for a node, and repeats no call. */
    public Channel channel() {
        return new Channel() {
            @Override
            public <I, O> ClientCall<I, O> newCall(MethodDescriptor<I, O> method, CallOptions options) {
                return session.read(CacheBlockingStub::getChannel).newCall(method, options);
            }

            @Override
            public String authority() {
                return session.read(CacheBlockingStub::getChannel).authority();
            }
        };
    }

    /** Ends all calls and watches. */
    @Override
    public void close() {
        session.nodes.close();
    }

    Key key(K key) {
        return Key.newBuilder()
                .setNamespace(namespace)
                .setKey(keys.encode().apply(key))
                .build();
    }

    Put putOf(V value, ForPut... options) {
        var bytes = values.encode().apply(value);
        require(bytes.size() <= 1 << 20, "a value may have 1 MiB, not %s bytes", bytes.size());
        var put = Put.newBuilder().setValue(bytes);
        for (var option : options) option.addTo(put);
        return put.build();
    }

    <T> T write(Key key, Consumer<RequestId> setId, Function<CacheBlockingStub, T> attempt) {
        return session.write(key, 1, (stub, write) -> {
            setId.accept(write.id());
            return attempt.apply(stub);
        });
    }

    private DeleteResponse remove(Key key, Delete.Builder delete) {
        var request = DeleteRequest.newBuilder().setKey(key).setDelete(delete);
        return write(key, request::setRequestId, stub -> stub.delete(request.build()));
    }

    private Item<K, V> item(KeyValue found) {
        return item(keys.decode().apply(found.getKey()), found.getValue(), found.getRevision(), found.getTtlMs());
    }

    private Item<K, V> item(K key, ByteString value, long revision, long ttlMs) {
        var ttl = Optional.ofNullable(ttlMs == 0 ? null : Duration.ofMillis(ttlMs));
        return new Item<>(key, values.decode().apply(value), revision, ttl);
    }
}
