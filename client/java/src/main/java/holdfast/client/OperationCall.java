package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.Types;
import java.util.List;
import java.util.Locale;

/** An operation on one key, or a transaction. */
final class OperationCall extends FramedCall<Result> {
    static final int KEY_BYTES_MAX = 1024;

    /** A cache reads the markers that other callers must not see. */
    boolean showsMarkers;

    private final List<ByteString> keys;
    private final Get freshness;
    private final int size;
    private final Run run;
    private Operation operation;

    OperationCall(Operation operation) {
        this(operation, List.of(operation.getKey()));
    }

    /** @param keys all that it reads or writes; at least one */
    OperationCall(Operation operation, List<ByteString> keys) {
        super(keys.get(0));
        this.operation = operation;
        this.keys = keys;
        freshness = operation.hasGet() ? operation.getGet() : null;
        size = operation.getSerializedSize();
        run = runOf(operation);
    }

    private static Run runOf(Operation operation) {
        if (operation.hasPut()) {
            var put = operation.getPut();
            boolean hasCondition = put.hasIfRevision() || put.getIfAbsent() || put.getIfPresent() || put.getCached();
            return hasCondition ? Run.NONE : Run.PUTS_WITHOUT_CONDITION;
        }
        if (operation.hasIncrement()) {
            var increment = operation.getIncrement();
            boolean hasCondition = increment.hasMinimum() || increment.hasMaximum() || increment.getCached();
            return hasCondition ? Run.NONE : Run.INCREMENTS_WITHOUT_BOUNDS;
        }
        return Run.NONE;
    }

    /** Null once the call has ended. */
    Operation operation() {
        return operation;
    }

    @Override
    String name() {
        return operation.getKindCase().name().toLowerCase(Locale.ROOT);
    }

    @Override
    Run run() {
        return run;
    }

    @Override
    Get freshness() {
        return freshness;
    }

    @Override
    List<ByteString> keys() {
        return keys;
    }

    @Override
    int size() {
        return size;
    }

    @Override
    Types.Error problem() {
        if (!operation.hasTxn() && (key.isEmpty() || key.size() > KEY_BYTES_MAX)) {
            return Failures.invalid("key", "a key must have 1 to " + KEY_BYTES_MAX + " bytes, not " + key.size());
        }
        if (size > OPERATION_BYTES_MAX) {
            var field = operation.hasTxn() ? "txn" : "put.value";
            return Failures.invalid(field, "an operation may have 1 MiB, not " + size + " bytes");
        }
        return null;
    }

    @Override
    void release() {
        operation = null;
    }

    @Override
    void accept(Result answer) {
        result = answer;
    }

    @Override
    Operation encode() {
        var encoded = operation.toBuilder().setSequence(sequence).setNotAfterMs(notAfterMs);
        if (mustBeLinearizable) encoded.setGet(Options.LINEARIZABLE.get());
        return encoded.build();
    }
}
