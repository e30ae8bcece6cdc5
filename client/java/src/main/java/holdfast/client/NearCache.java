package holdfast.client;

import com.github.benmanes.caffeine.cache.Cache;
import com.github.benmanes.caffeine.cache.Caffeine;
import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Event;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest.View;
import holdfast.v1.DevicesOuterClass.DevicesGetResponse;
import holdfast.v1.DevicesOuterClass.DevicesUpdateResponse;
import holdfast.v1.Types.Level;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;

/**
 * Answers BOUNDED reads from memory, by the rules in docs/internals/caching.md. Any thread may read it, but only tasks
 * of the {@link Guard} change it. It holds immutable messages, which each caller decodes for itself.
 */
final class NearCache {
    /** The memory around a key and its value. */
    private static final int ENTRY_BYTES = 512;

    private static final int BOUND_MS_MAX = 3_600_000;

    /** One form in which a key can be read: as a value, or as a view of a device's document. */
    record Key(ByteString name, View view) {
        static Key ofValue(ByteString name) {
            return new Key(name, View.VIEW_UNSPECIFIED);
        }
    }

    /** A linearizable read after a miss. */
    record Fetch(Key key, Moment sentAt, NearWatch.Proof proof) {}

    /** A result that is at least as new as its fetch. */
    private record Entry(Result result, Fetch fetch, int bytes, AtomicLong reportedIn) {}

    final List<NearWatch> watches = new ArrayList<>();
    final LongAdder hits = new LongAdder();
    final LongAdder misses = new LongAdder();
    final HitReports reports;

    private final Pipeline pipeline;
    private final Cache<Key, Entry> entries;
    /** The running fetch of each key, unless a change has overlapped it. */
    private final Map<Key, Call<?>> fetching = new HashMap<>();

    NearCache(Pipeline pipeline, Settings.Near settings) {
        this.pipeline = pipeline;
        reports = new HitReports(pipeline);
        for (var prefix : settings.prefixes().stream().sorted(Places::compare).toList()) {
            if (watchOf(prefix) == null) watches.add(new NearWatch(pipeline, prefix, settings.receivesValues()));
        }
        entries = Caffeine.newBuilder()
                .executor(Runnable::run)
                .maximumWeight(settings.maxBytes())
                .weigher((Key key, Entry entry) -> entry.bytes)
                .build();
    }

    // ---- for any thread ----

    /** Null if no prefix has the key. */
    NearWatch watchOf(ByteString key) {
        for (var watch : watches) {
            if (key.startsWith(watch.prefix)) return watch;
        }
        return null;
    }

    long bytes() {
        return entries.policy().eviction().orElseThrow().weightedSize().orElseThrow();
    }

    /** Gives a read its result, if one is held that is proven to be within the bound. */
    boolean answer(Call<?> call) {
        var watch = watchFor(call);
        if (watch == null || pipeline.isClosed() || Pipeline.cancellation() != null) return false;
        var read = (FramedCall<?>) call;
        var held = find(read.nearKey(), watch.proof, read.freshness().getBoundMs());
        if (held == null) {
            misses.increment();
            return false;
        }
        hits.increment();
        read.accept(held);
        pipeline.markers.hideIn(read);
        return true;
    }

    /** Null unless the call is a read that goes through the near cache. */
    private NearWatch watchFor(Call<?> call) {
        if (watches.isEmpty() || call.isWrite() || !(call instanceof FramedCall)) return null;
        var get = call.freshness();
        boolean hasValidBound = get.getBoundMs() >= 1 && get.getBoundMs() <= BOUND_MS_MAX;
        return get.getLevel() == Level.LEVEL_BOUNDED && hasValidBound ? watchOf(call.key) : null;
    }

    private Result find(Key key, NearWatch.Proof proof, long boundMs) {
        if (proof == null) return null;
        // The proof is read first, because a later one may rest on the change that has removed this entry.
        var provenAt = proof.provenAt;
        var now = Moment.now();
        var entry = entries.getIfPresent(key);
        if (entry == null || entry.fetch.proof != proof) return null;
        long heldMs = Math.max(0, now.msSince(entry.fetch.sentAt));
        long ageMs = provenAt == null ? heldMs : Math.min(heldMs, now.msSince(provenAt));
        boolean expires = entry.result.getTtlMs() != 0;
        long leftMs = entry.result.getTtlMs() - heldMs - 1;
        if (ageMs >= boundMs || (expires && leftMs <= 0)) return null;
        if (Operations.exists(entry.result)) reports.add(key.name, entry.bytes, entry.reportedIn);
        return expires ? entry.result.toBuilder().setTtlMs(leftMs).build() : entry.result;
    }

    // ---- for tasks of the guard ----

    /** Turns a miss into a fetch. */
    void opened(Call<?> call) {
        var watch = watchFor(call);
        if (watch == null) return;
        call.mustBeLinearizable = true;
        call.fetch = new Fetch(((FramedCall<?>) call).nearKey(), Moment.now(), watch.proof);
        if (watch.proof != null) fetching.putIfAbsent(call.fetch.key, call);
    }

    /**
     * Returns whether a mirror has answered a fetch, which then becomes a BOUNDED read again. A watch proves nothing
     * about the primary, so the node must check the bound.
     */
    boolean rejectsAnswer(Call<?> call) {
        if (call.fetch == null || !call.mustBeLinearizable) return false;
        boolean hasAge = call.result instanceof DevicesGetResponse device && device.getAgeMs() > 0;
        if (!hasAge && call.servedAt <= Level.LEVEL_LINEARIZABLE_VALUE) return false;
        fetching.remove(call.fetch.key, call);
        call.mustBeLinearizable = false;
        return true;
    }

    /** Keeps the result of a fetch, or applies a write before its caller learns of its end. */
    void ended(Call<?> call) {
        if (watches.isEmpty()) return;
        if (call.isWrite()) {
            applyWrite(call);
        } else if (call.fetch != null && fetching.remove(call.fetch.key, call) && call.failure == null) {
            var result = call.result instanceof DevicesGetResponse device
                    ? Result.newBuilder().setGetDevice(device).build()
                    : (Result) call.result;
            keep(call.fetch, result);
        }
    }

    void applyEvent(Event event, boolean hasValue) {
        var held = overlap(event.getKey(), event.hasSameSettings());
        if (held == null || held.result.getRevision() >= event.getRevision()) return;
        boolean isLastingPut = event.getKind() == Event.Kind.KIND_PUT && event.getDeadlineMs() == 0;
        // A missing key has no revision, so the event may be older than that read.
        if (hasValue && isLastingPut && Operations.exists(held.result))
            replace(held, event.getValue(), event.getRevision());
        else entries.invalidate(held.fetch.key);
    }

    void forgetPrefix(ByteString prefix) {
        fetching.keySet().removeIf(key -> key.name.startsWith(prefix));
        entries.asMap().keySet().removeIf(key -> key.name.startsWith(prefix));
    }

    private void applyWrite(Call<?> call) {
        if (call instanceof RangeCalls.DeletePage page) {
            forgetPrefix(page.prefix());
        } else if (call instanceof OperationCall write && call.failure == null && isLastingPut(write.operation())) {
            applyPut(call.key, write.operation().getPut().getValue(), write.result.getRevision());
        } else {
            for (var name : call.keys()) {
                if (overlap(name, confirmsSettings(call)) != null) entries.invalidate(Key.ofValue(name));
            }
        }
    }

    /** Whether a write is a report that has found the settings which are held. */
    private boolean confirmsSettings(Call<?> call) {
        if (call.failure != null || !(call.result instanceof DevicesUpdateResponse done)) return false;
        var held = entries.policy().getIfPresentQuietly(new Key(call.key, View.VIEW_DESIRED));
        if (held == null || done.getDesiredRevision() == 0) return false;
        return held.result.getGetDevice().getDocument().getDesired().getRevision() == done.getDesiredRevision();
    }

    private static boolean isLastingPut(Operation operation) {
        return operation.hasPut() && operation.getPut().getTtlMs() == 0;
    }

    /** Replaces an older value. That it is still held shows that the watch has reported no later change. */
    private void applyPut(ByteString name, ByteString value, long revision) {
        var held = overlap(name, false);
        if (held == null) return;
        if (Operations.exists(held.result) && held.result.getRevision() < revision) {
            replace(held, ByteString.copyFrom(value.asReadOnlyByteBuffer()), revision); // It may wrap a user's array.
        } else if (held.result.getRevision() != revision
                || !held.result.getValue().equals(value)) {
            entries.invalidate(held.fetch.key);
        }
    }

    private void drop(Key key) {
        fetching.remove(key);
        entries.invalidate(key);
    }

    /**
     * Spoils the running fetches of a name, and removes its documents, but not its settings if they stay the same.
     * Returns the entry of its value, or null.
     */
    private Entry overlap(ByteString name, boolean hasSameSettings) {
        if (!hasSameSettings) drop(new Key(name, View.VIEW_DESIRED));
        drop(new Key(name, View.VIEW_VALUES));
        fetching.remove(Key.ofValue(name));
        return entries.policy().getIfPresentQuietly(Key.ofValue(name));
    }

    private void replace(Entry held, ByteString value, long revision) {
        keep(
                held.fetch,
                Result.newBuilder().setValue(value).setRevision(revision).build());
    }

    private void keep(Fetch fetch, Result result) {
        if (Markers.awaitsValue(result.getValue())) {
            entries.invalidate(fetch.key);
            return;
        }
        int overhead = result.hasGetDevice() ? 2 * ENTRY_BYTES : ENTRY_BYTES;
        int bytes = overhead + fetch.key.name.size() + result.getSerializedSize();
        entries.put(fetch.key, new Entry(result, fetch, bytes, new AtomicLong(reports.round())));
    }
}
