package holdfast.client;

import static holdfast.client.Options.require;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.function.BooleanSupplier;

/**
 * Keeps values of a database in the cluster. Over all processes and languages, only one caller loads a missing key, and
 * an invalidation always wins over a running load. During an outage, callers load without the cache.
 *
 * <p>Create one for each prefix with {@link Holdfast#cache}, and share it among all threads.
 *
 * @param <V> the type of values
 */
public final class LoadingCache<V> {
    private final CacheStore store;
    private final Loads loads;
    private final Codec<V> codec;
    private final Pipeline pipeline;

    /**
     * What {@link #lookUp} has found.
     *
     * @param value is empty after a miss, and if the absence of the row is cached
     * @param ticket is present after a miss, unless the value cannot be stored
     */
    public record Lookup<V>(boolean isHit, Optional<V> value, Optional<String> ticket) {}

    LoadingCache(CacheStore store, Loads loads, Codec<V> codec) {
        this.store = store;
        this.loads = loads;
        this.codec = Objects.requireNonNull(codec);
        pipeline = store.caller.pipeline();
    }

    /** A view of this cache for another type of values. */
    public <T> LoadingCache<T> withCodec(Codec<T> other) {
        return new LoadingCache<>(store, loads, other);
    }

    /**
     * Returns the cached value, or calls the loader and caches its result, even an empty one. Each caller gets a copy of
     * its own. A value that cannot be decoded counts as missing. If the codec throws for a loaded value, as with an
     * {@link UncacheableValueException}, the caller gets that object itself, and nothing is cached.
     *
     * @param loader runs on this thread, and must read what is committed now: from the primary, and not inside a
     *     transaction that is already open. Its exceptions are passed on, checked ones inside a CompletionException.
     */
    public Optional<V> getOrLoad(String key, Callable<Optional<V>> loader) {
        var read = new CacheRead<>(wholeKey(key), codec);
        store.find(read, () -> loads.resolve(read, () -> takeLoaded(read, load(loader))));
        return read.value;
    }

    /**
     * The first half of {@link #getOrLoad}, for frameworks that separate get from put. Every caller that misses must load
     * for itself, and nothing limits these loads. You need not use the ticket, which expires after the TTL.
     */
    public Lookup<V> lookUp(String key) {
        var read = new CacheRead<>(wholeKey(key), codec);
        store.find(read, () -> store.askForTicket(read, false));
        if (read.hasResult()) return new Lookup<>(true, read.value, Optional.empty());
        if (!read.ticket.isEmpty()) OpenTickets.open(read.key);
        return new Lookup<>(false, Optional.empty(), Optional.of(read.ticket).filter(ticket -> !ticket.isEmpty()));
    }

    /**
     * Reads a key for a caller that could not load it. It takes no ticket, and passes on the exception of a codec that
     * cannot decode the value. Returns nothing if the read has bypassed the cluster, as in an outage.
     */
    public Optional<Lookup<V>> peek(String key) {
        var read = new CacheRead<>(wholeKey(key), codec);
        read.hasLoader = false;
        store.find(read, () -> {
            if (read.found != null && Markers.holdsResult(read.found))
                read.take(Markers.resultIn(read.found.getValue()));
        });
        if (read.hasResult()) return Optional.of(new Lookup<>(true, read.value, Optional.empty()));
        if (read.outcome == CacheRead.Outcome.BYPASS) return Optional.empty();
        OpenTickets.open(read.key);
        return Optional.of(new Lookup<>(false, Optional.empty(), Optional.empty()));
    }

    /** Whether the near cache would answer this thread's read of the key now, so that it would not block. */
    public boolean hasHitInMemory(String key) {
        return store.hasHitInMemory(wholeKey(key));
    }

    /** Wraps an executor to which this thread hands a read, so that the read is no staler there than it may be here. */
    public Executor forReadsOfThisThread(Executor other) {
        if (store.mayBeStale()) return other;
        return read -> other.execute(() -> {
            OpenTickets.open(store.settings.prefix());
            read.run();
        });
    }

    /**
     * Stores a value, unless the key was invalidated since {@link #lookUp} gave you the ticket. Returns whether it did.
     *
     * @param value must come from a snapshot of the database that is younger than the ticket
     */
    public boolean fill(String key, String ticket, Optional<V> value) {
        return prepareFill(key, ticket, value).getAsBoolean();
    }

    /** Encodes the value now, and returns the rest of {@link #fill}, which you can run after a commit. */
    public BooleanSupplier prepareFill(String key, String ticket, Optional<V> value) {
        var whole = wholeKey(key);
        OpenTickets.close(whole);
        try {
            var bytes = value.map(codec.encode());
            return () -> store.fill(whole, ticket, bytes);
        } catch (RuntimeException ofCodec) {
            store.telemetry.warnOfValue(store.logged(whole), ofCodec);
            return () -> false;
        }
    }

    /**
     * Encodes a value now, and returns a step that stores it without a ticket, or else invalidates the key. The step
     * returns false in that case. This is for values that no database has: of two writers, the one with the
     * older row could come last.
     *
     * @throws IllegalStateException under a prefix with write-behind, which would ignore the value
     */
    public BooleanSupplier prepareOverwrite(String key, Optional<V> value) {
        long ttlMs = value.isPresent() ? store.settings.ttl().ms : store.settings.absentTtlMs();
        var whole = wholeKey(key);
        store.refuseWriteBehind(whole);
        OpenTickets.close(whole);
        try {
            var bytes = value.map(codec.encode());
            var raw = withCodec(Codec.BYTES);
            return orInvalidate(whole, () -> ttlMs > 0 && raw.tryOverwrite(key, bytes, Duration.ofMillis(ttlMs)));
        } catch (RuntimeException ofCodec) {
            store.telemetry.warnOfValue(store.logged(whole), ofCodec);
            return orInvalidate(whole, () -> false);
        }
    }

    /**
     * Stores a value that no database has, as {@link #prepareOverwrite} does, but invalidates nothing and throws if the
     * value is refused. Returns false if the write is not confirmed, as in an outage.
     */
    public boolean tryOverwrite(String key, Optional<V> value, Duration ttl) {
        var whole = wholeKey(key);
        var stored = storedForm(value);
        OpenTickets.close(whole);
        if (pipeline.invalidations.covers(whole)) return false; // Its retry would delete the new value.
        try {
            return new DirectWrites(store).overwrite(whole, stored, Options.ttl(ttl));
        } finally {
            loads.detach(whole);
        }
    }

    /**
     * Stores a value that no database has, unless the key has a result, which it then returns as a hit. Of concurrent
     * callers, only one stores. In an outage, it throws after the client's timeout.
     */
    public Lookup<V> overwriteIfMissing(String key, Optional<V> value, Duration ttl) {
        var whole = wholeKey(key);
        OpenTickets.close(whole);
        var found = new DirectWrites(store).putIfAbsent(whole, storedForm(value), Options.ttl(ttl));
        if (found != null) return new Lookup<>(true, Markers.resultIn(found).map(codec.decode()), Optional.empty());
        loads.detach(whole);
        return new Lookup<>(false, Optional.empty(), Optional.empty());
    }

    private ByteString storedForm(Optional<V> value) {
        return value.map(codec.encode()).map(Markers::escaped).orElse(Markers.ABSENT);
    }

    private BooleanSupplier orInvalidate(ByteString whole, BooleanSupplier write) {
        return () -> {
            long deadline = store.deadlineOfInvalidation();
            try {
                if (write.getAsBoolean()) return true;
            } catch (HoldfastException | IllegalArgumentException refusal) {
                store.telemetry.warn("a value is not cached: " + refusal.getMessage());
            }
            invalidate(whole, deadline);
            return false;
        };
    }

    /**
     * Deletes a cached value. Call it after the change of the database is committed. An interrupt does not stop it.
     *
     * @return false if the invalidation is still pending after the client's timeout, as during an outage. The client then
     *     retries it, and bypasses the key until it has succeeded. Meanwhile, other processes may still read the old value.
     */
    public boolean invalidate(String key) {
        return invalidate(wholeKey(key), store.deadlineOfInvalidation());
    }

    private boolean invalidate(ByteString whole, long deadline) {
        try {
            return pipeline.invalidations.invalidate(store.caller, store.settings.prefix(), whole)
                    || pipeline.invalidations.awaitRetries(whole, deadline);
        } finally {
            loads.detach(whole);
        }
    }

    /** Like {@link #invalidate}, for all keys of the cache. */
    public boolean invalidateAll() {
        long deadline = store.deadlineOfInvalidation();
        try {
            return pipeline.invalidations.invalidateAll(store.caller, store.settings.prefix())
                    || pipeline.invalidations.awaitRetries(store.settings.prefix(), deadline);
        } finally {
            loads.detachAll();
        }
    }

    /** Whether this client is still retrying an invalidation of the key. */
    public boolean isInvalidationPending(String key) {
        return pipeline.invalidations.covers(wholeKey(key));
    }

    /** Names a key for a log without showing it: the prefix, # and the start of a hash, as in Holdfast's own logs. */
    public String loggedKey(String key) {
        return store.logged(wholeKey(key));
    }

    /**
     * Writes a value that write-behind stores in the database. Without {@link CacheBuilder#writeBehind} it is refused,
     * because two writers could reach the database and the cache in different orders.
     */
    public void set(String key, V value) {
        var stored = Markers.escaped(codec.encode().apply(value));
        writeBehind(Operations.RAW.put(StoredKeys.ofRow(store.settings.prefix(), key), stored, store.settings.ttl()));
    }

    /** Deletes a value, and lets write-behind delete its row. It needs {@link CacheBuilder#writeBehind}. */
    public void remove(String key) {
        writeBehind(Operations.RAW.remove(StoredKeys.ofRow(store.settings.prefix(), key)));
    }

    /** The cluster has the only copy of such a write, so it is refused if no job would store it. */
    private void writeBehind(OperationCall write) {
        require(
                store.settings.hasWriteBehind(),
                "set and remove need writeBehind(): without it, change the database and call invalidate");
        if (!pipeline.writeBehind.covers(write.key))
            store.caller.call(new LoadCalls.JobCheck(write.key, pipeline.writeBehind));
        try {
            store.caller.call(write);
        } finally {
            loads.detach(write.key);
        }
    }

    private ByteString wholeKey(String key) {
        return StoredKeys.of(store.settings.prefix(), key);
    }

    private Optional<V> load(Callable<Optional<V>> loader) {
        try {
            return Objects.requireNonNull(loader.call(), "the loader has returned null: return an empty Optional");
        } catch (RuntimeException unchecked) {
            throw unchecked;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new CompletionException("the loader was interrupted", interrupted);
        } catch (Exception checked) {
            throw new CompletionException(
                    "the loader has thrown " + checked.getClass().getName(), checked);
        }
    }

    private void takeLoaded(CacheRead<V> read, Optional<V> loaded) {
        try {
            read.take(loaded.map(codec.encode()));
        } catch (RuntimeException ofCodec) {
            store.telemetry.warnOfValue(store.logged(read.key), ofCodec);
            read.value = loaded;
        }
    }
}
