package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Put;
import holdfast.v1.CacheOuterClass.Result;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Hides what get-or-load stores in a key: see docs/internals/formats.md. It remembers the keys that it has reported as
 * missing, because a loop of get and compare-and-set would never end while their markers stay. All threads may use it.
 */
final class Markers {
    static final ByteString RESERVED = ByteString.copyFromUtf8("\0holdfast:");
    static final ByteString LOADING = ByteString.copyFromUtf8("\0holdfast:loading");
    static final ByteString UNCLAIMED = ByteString.copyFromUtf8("\0holdfast:unclaimed");
    static final ByteString ABSENT = ByteString.copyFromUtf8("\0holdfast:absent");
    static final ByteString ESCAPED = ByteString.copyFromUtf8("\0holdfast:value:");
    private static final int HIDDEN_MAX = 10_000;

    private final Set<ByteString> hidden = ConcurrentHashMap.newKeySet();

    static boolean awaitsValue(ByteString value) {
        return LOADING.equals(value) || UNCLAIMED.equals(value);
    }

    static boolean isMarker(ByteString value) {
        return awaitsValue(value) || ABSENT.equals(value);
    }

    static ByteString escaped(ByteString value) {
        return value.startsWith(RESERVED) ? ESCAPED.concat(value) : value;
    }

    /** Whether a key holds a value or the marker for absence. */
    static boolean holdsResult(Result found) {
        return Operations.exists(found) && !awaitsValue(found.getValue());
    }

    /** Returns the value in such a key, which is empty for absence. */
    static Optional<ByteString> resultIn(ByteString stored) {
        if (ABSENT.equals(stored)) return Optional.empty();
        return Optional.of(stored.startsWith(ESCAPED) ? stored.substring(ESCAPED.size()) : stored);
    }

    /** Returns whether the value is a marker. */
    boolean hide(ByteString key, ByteString value) {
        if (!isMarker(value)) return false;
        if (hidden.size() >= HIDDEN_MAX) hidden.clear();
        hidden.add(key);
        return true;
    }

    /** Removes the markers from the result of a get or a transaction. */
    void hideIn(Call<?> ended) {
        if (!(ended instanceof OperationCall call) || call.result == null || call.showsMarkers) return;
        if (call.result.hasTxn()) hideInTransaction(call);
        else if (!call.isWrite() && hide(call.key, call.result.getValue())) call.result = Result.getDefaultInstance();
    }

    /** The calls that must precede a write whose result depends on whether its keys exist. */
    List<MarkerDeletion> deletionsBefore(Call<?> call) {
        if (hidden.isEmpty() || !call.isWrite() || !(call instanceof OperationCall write)) return List.of();
        var deletions = new ArrayList<MarkerDeletion>();
        for (var key : testedKeys(write.operation())) {
            if (hidden.remove(key)) deletions.add(new MarkerDeletion(key));
        }
        return deletions;
    }

    private void hideInTransaction(OperationCall call) {
        var txn = call.operation().getTxn();
        var result = call.result.getTxn().toBuilder();
        var steps = result.getSucceeded() ? txn.getThenList() : txn.getOtherwiseList();
        for (int at = 0; at < result.getResultsCount(); at++) {
            var step = steps.get(at);
            if (step.hasGet() && hide(step.getKey(), result.getResults(at).getValue())) {
                result.setResults(at, Result.getDefaultInstance());
            }
        }
        call.result = call.result.toBuilder().setTxn(result).build();
    }

    private static List<ByteString> testedKeys(Operation write) {
        boolean hasCondition = hasCondition(write.getPut()) || write.getDelete().hasIfRevision();
        if (hasCondition || write.hasIncrement() || write.hasTouch()) return List.of(write.getKey());
        var keys = new ArrayList<ByteString>();
        write.getTxn().getComparesList().forEach(compare -> keys.add(compare.getKey()));
        for (var branch : List.of(write.getTxn().getThenList(), write.getTxn().getOtherwiseList())) {
            for (var step : branch) {
                if (hasCondition(step.getPut()) || step.hasIncrement()) keys.add(step.getKey());
            }
        }
        return keys;
    }

    private static boolean hasCondition(Put put) {
        return put.getIfAbsent() || put.getIfPresent() || put.hasIfRevision();
    }
}
