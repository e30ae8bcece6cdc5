package holdfast.client;

import static holdfast.client.Options.require;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;

import com.google.protobuf.ByteString;
import holdfast.client.Options.ForIncrement;
import holdfast.client.Options.ForPut;
import holdfast.v1.CacheOuterClass.Compare;
import holdfast.v1.CacheOuterClass.Delete;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.Key;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.CacheOuterClass.Txn;
import holdfast.v1.CacheOuterClass.TxnOperation;
import holdfast.v1.CacheOuterClass.TxnRequest;
import java.util.List;
import java.util.Optional;

/** Compares and steps on keys of one shard. Nothing is sent before {@link #commit}. */
public final class Transaction<K, V> {
    private final Holdfast<K, V> client;
    private final Txn.Builder txn = Txn.newBuilder();
    private Key anyKey;
    private boolean isOtherwise;

    /** Whether all compares held, and the result of each step that ran. */
    public record Committed<V>(boolean succeeded, List<Result> results, Codec<V> codec) {
        /** What this step, a get, has found. */
        public Optional<V> value(int step) {
            var found = Optional.of(results.get(step)).filter(Result::hasValue);
            try {
                return found.map(Result::getValue).map(codec.decode());
            } catch (HoldfastException ofCodec) {
                throw ofCodec.under(OUTCOME_UNKNOWN); // REFUSED would invite the caller to commit again
            }
        }
    }

    Transaction(Holdfast<K, V> client) {
        this.client = client;
    }

    public Transaction<K, V> ifExists(K key, boolean exists) {
        txn.addCompares(Compare.newBuilder().setKey(bytes(key)).setExists(exists));
        return this;
    }

    public Transaction<K, V> ifRevision(K key, long revision) {
        txn.addCompares(Compare.newBuilder().setKey(bytes(key)).setRevision(revision));
        return this;
    }

    /** The steps before this run if all compares hold, and those after it if one does not. */
    public Transaction<K, V> otherwise() {
        isOtherwise = true;
        return this;
    }

    public Transaction<K, V> get(K key) {
        return add(key, TxnOperation.newBuilder().setGet(Get.newBuilder()));
    }

    public Transaction<K, V> put(K key, V value, ForPut... options) {
        return add(key, TxnOperation.newBuilder().setPut(client.putOf(value, options)));
    }

    public Transaction<K, V> delete(K key) {
        return add(key, TxnOperation.newBuilder().setDelete(Delete.newBuilder()));
    }

    public Transaction<K, V> increment(K key, long by, ForIncrement... options) {
        return add(key, TxnOperation.newBuilder().setIncrement(Options.increment(by, options)));
    }

    public Committed<V> commit() {
        require(anyKey != null, "the transaction is empty: add a compare or a step");
        var request =
                TxnRequest.newBuilder().setNamespace(anyKey.getNamespace()).setTxn(txn);
        var answer = client.write(anyKey, request::setRequestId, stub -> stub.txn(request.build()));
        var result = answer.getResult();
        return new Committed<>(result.getSucceeded(), result.getResultsList(), client.values);
    }

    private ByteString bytes(K key) {
        anyKey = client.key(key);
        return anyKey.getKey();
    }

    private Transaction<K, V> add(K key, TxnOperation.Builder step) {
        if (isOtherwise) txn.addOtherwise(step.setKey(bytes(key)));
        else txn.addThen(step.setKey(bytes(key)));
        return this;
    }
}
