package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.Delete;
import holdfast.v1.CacheOuterClass.DeleteRequest;
import holdfast.v1.CacheOuterClass.DeleteResponse;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.ScanPage;
import holdfast.v1.CacheOuterClass.ScanRequest;

/** The calls on the keys with a prefix. They are unary, because the node then walks through the shards. */
final class RangeCalls {
    private static final int PAGE_KEYS = 1000;

    private RangeCalls() {}

    /** Keeps all pages in the cluster of the first one, because a cursor means nothing in another cluster. */
    static final class Pages {
        private final Caller caller;
        private int generation;

        Pages(Caller caller) {
            this.caller = caller;
        }

        <T> T call(Call<T> page) {
            page.boundGeneration = generation;
            try {
                return caller.call(page);
            } finally {
                if (generation == 0) generation = page.generation;
            }
        }
    }

    /** Reads one page. */
    static final class Scan extends UnaryCall<ScanPage> {
        private final ByteString prefix;
        private final ByteString from;
        private final Get freshness;

        Scan(ByteString prefix, ByteString from, Get freshness) {
            super(ByteString.EMPTY);
            this.prefix = prefix;
            this.from = from;
            this.freshness = freshness;
        }

        @Override
        String name() {
            return "scan";
        }

        @Override
        Get freshness() {
            return freshness;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = ScanRequest.newBuilder().setNamespace(attempt.namespace());
            var get = attempt.freshness(request::setToken);
            var scan = request.getScanBuilder().setLimit(PAGE_KEYS).setFrom(from);
            scan.setLevel(get.getLevel()).setBoundMs(get.getBoundMs()).setOrLinearizable(get.getOrLinearizable());
            scan.getRangeBuilder().setPrefix(prefix);
            attempt.start(CacheGrpc.getScanMethod(), request.build(), response -> {
                attempt.learn(response.getHeader());
                result = response.getPage();
                attempt.succeed();
            });
        }
    }

    /** Deletes one page. */
    static final class DeletePage extends UnaryCall<DeleteResponse> {
        private final Delete delete;

        DeletePage(ByteString prefix, ByteString from) {
            super(ByteString.EMPTY);
            var page = Delete.newBuilder().setPaged(true);
            page.getRangeBuilder().setPrefix(prefix).getPlacesBuilder().setStart(from);
            delete = page.build();
        }

        ByteString prefix() {
            return delete.getRange().getPrefix();
        }

        @Override
        String name() {
            return "delete_prefix";
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = DeleteRequest.newBuilder().setDelete(delete).setRequestId(attempt.requestId());
            request.getKeyBuilder().setNamespace(attempt.namespace());
            attempt.start(CacheGrpc.getDeleteMethod(), request.build(), response -> {
                attempt.learn(response.getHeader());
                result = response;
                attempt.succeed();
            });
        }
    }
}
