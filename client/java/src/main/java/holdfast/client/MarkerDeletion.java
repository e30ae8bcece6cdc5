package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.DeleteRequest;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.GetRequest;

/** Reads a key, and deletes it if it holds a marker. Both steps are one write, so later calls of the key wait for both. */
final class MarkerDeletion extends UnaryCall<Void> {
    /** 0 until the marker has been read. */
    private long revision;

    MarkerDeletion(ByteString key) {
        super(key);
    }

    @Override
    String name() {
        return "delete";
    }

    @Override
    Get freshness() {
        return null;
    }

    @Override
    void send(UnaryAttempt attempt) {
        if (revision == 0) find(attempt);
        else delete(attempt);
    }

    private void find(UnaryAttempt attempt) {
        var request = GetRequest.newBuilder();
        request.getKeyBuilder().setNamespace(attempt.namespace()).setKey(key);
        attempt.start(CacheGrpc.getGetMethod(), request.build(), response -> {
            revision = response.getItem().getRevision();
            boundGeneration = generation; // The revision means nothing in another cluster.
            if (Markers.isMarker(response.getItem().getValue())) attempt.proceed();
            else attempt.succeed();
        });
    }

    private void delete(UnaryAttempt attempt) {
        var request = DeleteRequest.newBuilder().setRequestId(attempt.requestId());
        request.getKeyBuilder().setNamespace(attempt.namespace()).setKey(key);
        request.getDeleteBuilder().setIfRevision(revision);
        attempt.start(CacheGrpc.getDeleteMethod(), request.build(), response -> {
            attempt.learn(response.getHeader());
            attempt.succeed();
        });
    }
}
