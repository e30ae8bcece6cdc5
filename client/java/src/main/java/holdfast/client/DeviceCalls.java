package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.DevicesGrpc;
import holdfast.v1.DevicesOuterClass.DevicesDeleteRequest;
import holdfast.v1.DevicesOuterClass.DevicesDeleteResponse;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest.View;
import holdfast.v1.DevicesOuterClass.DevicesGetResponse;
import holdfast.v1.DevicesOuterClass.DevicesSyncRequest;
import holdfast.v1.DevicesOuterClass.DevicesSyncResponse;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;
import holdfast.v1.DevicesOuterClass.DevicesUpdateResponse;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import java.util.UUID;

/** The calls of {@link Devices}, in frames and in unary form. A document's key is the name of its device. */
final class DeviceCalls {
    private DeviceCalls() {}

    static ByteString keyOf(String device) {
        return Codec.UTF8.encode().apply(device);
    }

    /** Its request also makes a retry count once, because older nodes and unary calls take no identity. */
    private abstract static class DeviceCall<T> extends FramedCall<T> {
        /** The feature level from which a session keeps the answer of a write for its retry. */
        private static final int ANSWERS_LEVEL = 8;

        /** An attempt was sent where no session keeps its answer. */
        boolean mayLoseAnswer;

        DeviceCall(String device) {
            super(keyOf(device));
        }

        @Override
        Operation encodeFor(Connection connection) {
            if (!isWrite()) return encode();
            mayLoseAnswer |= connection.featureLevel < ANSWERS_LEVEL;
            if (!connection.writesDevices) return encode();
            return encode().toBuilder().setNotAfterMs(notAfterMs).build();
        }

        @Override
        boolean isSupportedBy(Connection connection) {
            return connection.takesDevices;
        }

        @Override
        Types.Error problem() {
            if (size() <= OPERATION_BYTES_MAX) return null;
            return Failures.invalid("device", "the name and the patches are too large: " + size() + " bytes");
        }

        Operation.Builder operation() {
            return Operation.newBuilder().setSequence(sequence);
        }

        DevicesGetRequest.Builder readRequest(Get freshness, View view) {
            var request = DevicesGetRequest.newBuilder().setDeviceBytes(key).setView(view);
            return request.setLevelValue(freshness.getLevelValue()).setBoundMs(freshness.getBoundMs());
        }
    }

    /** Reads a document. */
    static final class Read extends DeviceCall<DevicesGetResponse> {
        private final Get freshness;
        private final View view;

        Read(String device, Get freshness, View view) {
            super(device);
            this.freshness = freshness;
            this.view = view;
        }

        @Override
        String name() {
            return "get_device";
        }

        @Override
        NearCache.Key nearKey() {
            return new NearCache.Key(key, view);
        }

        @Override
        Get freshness() {
            return freshness;
        }

        @Override
        Operation encode() {
            var get = mustBeLinearizable ? Options.LINEARIZABLE.get() : freshness;
            return operation().setGetDevice(readRequest(get, view)).build();
        }

        @Override
        boolean accept(Result answer) {
            result = answer.getGetDevice();
            return true;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = readRequest(freshness, view).setNamespace(attempt.namespace());
            var get = attempt.freshness(token -> request.setToken(token.toByteString()));
            request.setLevelValue(get.getLevelValue())
                    .setBoundMs(get.getBoundMs())
                    .setWithToken(true);
            attempt.start(DevicesGrpc.getGetMethod(), request.build(), response -> {
                attempt.learn(response.getToken(), get.getLevel() == Level.LEVEL_LINEARIZABLE);
                result = response;
                attempt.succeed();
            });
        }
    }

    /** Patches a document. The document remembers the request id, so a retry counts once. */
    static final class Update extends DeviceCall<DevicesUpdateResponse> {
        private final DevicesUpdateRequest patches;
        private final String requestId = UUID.randomUUID().toString();

        Update(String device, DevicesUpdateRequest patches) {
            super(device);
            this.patches = patches;
        }

        @Override
        String name() {
            return "update_device";
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        int size() {
            return key.size() + requestId.length() + patches.getSerializedSize();
        }

        @Override
        Operation encode() {
            return operation().setUpdateDevice(request()).build();
        }

        @Override
        boolean accept(Result answer) {
            result = answer.getUpdateDevice();
            return true;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = request().setNamespace(attempt.namespace()).setWithToken(true);
            attempt.start(DevicesGrpc.getUpdateMethod(), request.build(), response -> {
                attempt.learn(response.getToken(), false);
                result = response;
                attempt.succeed();
            });
        }

        private DevicesUpdateRequest.Builder request() {
            var request = patches.toBuilder().setDeviceBytes(key).setRequestId(requestId);
            return isInDoubt ? request.setWaitedMs((int) (1 + sentAt - doubtSince)) : request.setFirstAttempt(true);
        }
    }

    /** Stores a report, if there is one, and reads the settings that the device has missed. */
    static final class Sync extends DeviceCall<DevicesSyncResponse> {
        private final DevicesSyncRequest report;
        private final String requestId = UUID.randomUUID().toString();

        Sync(String device, DevicesSyncRequest report) {
            super(device);
            this.report = report;
        }

        @Override
        String name() {
            return "sync_device";
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        boolean isSupportedBy(Connection connection) {
            return connection.writesDevices;
        }

        @Override
        int size() {
            return key.size() + requestId.length() + report.getSerializedSize();
        }

        @Override
        Operation encode() {
            return operation().setSyncDevice(request()).build();
        }

        @Override
        boolean accept(Result answer) {
            result = answer.getSyncDevice();
            return true;
        }

        @Override
        void send(UnaryAttempt attempt) {
            var request = request().setNamespace(attempt.namespace());
            attempt.start(DevicesGrpc.getSyncMethod(), request.build(), response -> {
                attempt.markUnproven(); // The response has no token.
                result = response;
                attempt.succeed();
            });
        }

        private DevicesSyncRequest.Builder request() {
            var request = report.toBuilder().setDeviceBytes(key);
            if (report.getReported().isEmpty()) return request; // A second attempt is harmless.
            request.setRequestId(requestId);
            return isInDoubt ? request.setWaitedMs((int) (1 + sentAt - doubtSince)) : request.setFirstAttempt(true);
        }
    }

    /** Reads when the document was created, and deletes only that one. So a late attempt spares its successor. */
    static final class Delete extends DeviceCall<Boolean> {
        private final DevicesDeleteRequest.Builder request;
        private boolean isDeleting;

        Delete(String device, DevicesDeleteRequest.Builder conditions) {
            super(device);
            request = conditions.setDevice(device);
            result = false;
        }

        @Override
        String name() {
            return "delete_device";
        }

        @Override
        Get freshness() {
            return isDeleting ? null : Options.LINEARIZABLE.get();
        }

        @Override
        Operation encode() {
            if (isDeleting) return operation().setDeleteDevice(request).build();
            return operation().setGetDevice(findRequest()).build();
        }

        @Override
        boolean accept(Result answer) {
            if (isDeleting) {
                noteDeletion(answer.getDeleteDevice());
                return true;
            }
            noteDocument(answer.getGetDevice());
            return !isDeleting;
        }

        @Override
        void send(UnaryAttempt attempt) {
            if (isDeleting) delete(attempt);
            else find(attempt);
        }

        private void find(UnaryAttempt attempt) {
            var get = findRequest().setNamespace(attempt.namespace()).setWithToken(true);
            attempt.start(DevicesGrpc.getGetMethod(), get.build(), response -> {
                attempt.learn(response.getToken(), true);
                noteDocument(response);
                if (isDeleting) attempt.proceed();
                else attempt.succeed();
            });
        }

        private void delete(UnaryAttempt attempt) {
            mayLoseAnswer = true;
            var unary = request.clone().setNamespace(attempt.namespace()).setWithToken(true);
            attempt.start(DevicesGrpc.getDeleteMethod(), unary.build(), response -> {
                attempt.learn(response.getToken(), false);
                noteDeletion(response);
                attempt.succeed();
            });
        }

        private DevicesGetRequest.Builder findRequest() {
            return readRequest(Options.LINEARIZABLE.get(), View.VIEW_DESIRED);
        }

        private void noteDocument(DevicesGetResponse response) {
            isDeleting = response.hasDocument() || !(request.hasIfRevision() || request.hasIfVersion());
            if (response.hasDocument()) {
                request.setCreatedMs(response.getDocument().getCreatedMs());
            } else {
                request.setUncached(true).setCreatedMs(1); // with this time, an older node deletes nothing
            }
        }

        private void noteDeletion(DevicesDeleteResponse response) {
            // An attempt without an answer may have deleted it.
            result = !request.getUncached() && (response.getDeleted() || (isInDoubt && mayLoseAnswer));
        }
    }
}
