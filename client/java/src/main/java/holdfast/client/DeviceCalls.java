package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.DevicesGrpc;
import holdfast.v1.DevicesOuterClass.DevicesDeleteRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetResponse;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;
import holdfast.v1.DevicesOuterClass.DevicesUpdateResponse;
import holdfast.v1.Types.Level;
import java.util.UUID;

/** The unary calls of {@link Devices}. A document's key is the name of its device. */
final class DeviceCalls {
    private DeviceCalls() {}

    static ByteString keyOf(String device) {
        return Codec.UTF8.encode().apply(device);
    }

    /** Reads a document. */
    static final class Read extends Call<DevicesGetResponse> {
        private final Get freshness;

        Read(String device, Get freshness) {
            super(keyOf(device));
            this.freshness = freshness;
        }

        @Override
        Get freshness() {
            return freshness;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = DevicesGetRequest.newBuilder().setNamespace(attempt.namespace());
            var get = attempt.freshness(token -> request.setToken(token.toByteString()));
            request.setDeviceBytes(key).setWithToken(true);
            request.setLevelValue(get.getLevelValue()).setBoundMs(get.getBoundMs());
            attempt.start(DevicesGrpc.getGetMethod(), request.build(), response -> {
                attempt.learn(response.getToken(), get.getLevel() == Level.LEVEL_LINEARIZABLE);
                result = response;
                attempt.succeed();
            });
        }
    }

    /** Patches a document. The document remembers the request id, so a retry counts once. */
    static final class Update extends Call<DevicesUpdateResponse> {
        private final DevicesUpdateRequest.Builder request;

        Update(String device, DevicesUpdateRequest patches) {
            super(keyOf(device));
            request = patches.toBuilder().setDevice(device).setWithToken(true);
            request.setRequestId(UUID.randomUUID().toString());
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        boolean needsIdentity() {
            return false;
        }

        @Override
        void send(UnaryAttempt attempt) {
            request.setNamespace(attempt.namespace()).setFirstAttempt(!isInDoubt);
            if (isInDoubt) request.setWaitedMs((int) (1 + sentAt - doubtSince));
            attempt.start(DevicesGrpc.getUpdateMethod(), request.build(), response -> {
                attempt.learn(response.getToken(), false);
                result = response;
                attempt.succeed();
            });
        }
    }

    /** Reads when the document was created, and deletes only that one. So a late attempt spares its successor. */
    static final class Delete extends Call<Boolean> {
        private final DevicesDeleteRequest.Builder request;
        private boolean hasFoundDocument;

        Delete(String device, DevicesDeleteRequest.Builder conditions) {
            super(keyOf(device));
            request = conditions.setDevice(device).setWithToken(true);
        }

        @Override
        Get freshness() {
            return hasFoundDocument ? null : Options.LINEARIZABLE.get();
        }

        @Override
        boolean needsIdentity() {
            return false;
        }

        @Override
        void send(UnaryAttempt attempt) {
            if (hasFoundDocument) delete(attempt);
            else find(attempt);
        }

        private void find(UnaryAttempt attempt) {
            var get = DevicesGetRequest.newBuilder().setNamespace(attempt.namespace());
            get.setDeviceBytes(key).setWithToken(true);
            attempt.start(DevicesGrpc.getGetMethod(), get.build(), response -> {
                attempt.learn(response.getToken(), true);
                if (response.hasDocument()) {
                    hasFoundDocument = true;
                    request.setCreatedMs(response.getDocument().getCreatedMs());
                    attempt.proceed();
                } else {
                    result = false;
                    attempt.succeed();
                }
            });
        }

        private void delete(UnaryAttempt attempt) {
            request.setNamespace(attempt.namespace());
            attempt.start(DevicesGrpc.getDeleteMethod(), request.build(), response -> {
                attempt.learn(response.getToken(), false);
                result = response.getDeleted() || isInDoubt; // an attempt without an answer may have deleted it
                attempt.succeed();
            });
        }
    }
}
