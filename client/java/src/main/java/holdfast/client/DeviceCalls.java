package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.DevicesOuterClass.DevicesDeleteRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest;
import holdfast.v1.DevicesOuterClass.DevicesGetRequest.View;
import holdfast.v1.DevicesOuterClass.DevicesGetResponse;
import holdfast.v1.DevicesOuterClass.DevicesSyncRequest;
import holdfast.v1.DevicesOuterClass.DevicesSyncResponse;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;
import holdfast.v1.DevicesOuterClass.DevicesUpdateResponse;
import holdfast.v1.Types;

/** The calls of {@link Devices}. A document's key is the name of its device. */
final class DeviceCalls {
    private DeviceCalls() {}

    static ByteString keyOf(String device) {
        return Codec.UTF8.encode().apply(device);
    }

    private abstract static class DeviceCall<T> extends FramedCall<T> {
        DeviceCall(String device) {
            super(keyOf(device));
        }

        @Override
        Types.Error problem() {
            if (size() <= OPERATION_BYTES_MAX) return null;
            return Failures.invalid("device", "the name and the patches are too large: " + size() + " bytes");
        }

        Operation.Builder operation() {
            return Operation.newBuilder().setSequence(sequence).setNotAfterMs(notAfterMs);
        }

        /** The time since the first attempt that is in doubt, and at least 1. */
        int waitedMs() {
            return (int) (1 + sentAt - doubtSince);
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
            var request = DevicesGetRequest.newBuilder().setDeviceBytes(key).setView(view);
            request.setLevelValue(get.getLevelValue()).setBoundMs(get.getBoundMs());
            return operation().setGetDevice(request).build();
        }

        @Override
        void accept(Result answer) {
            result = answer.getGetDevice();
        }
    }

    /** Patches a document. */
    static final class Update extends DeviceCall<DevicesUpdateResponse> {
        private final DevicesUpdateRequest patches;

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
            return key.size() + patches.getSerializedSize();
        }

        @Override
        Operation encode() {
            var request = patches.toBuilder().setDeviceBytes(key);
            if (isInDoubt) request.setWaitedMs(waitedMs());
            else request.setFirstAttempt(true);
            return operation().setUpdateDevice(request).build();
        }

        @Override
        void accept(Result answer) {
            result = answer.getUpdateDevice();
        }
    }

    /** Stores a report, if there is one, and reads the settings that the device has missed. */
    static final class Sync extends DeviceCall<DevicesSyncResponse> {
        private final DevicesSyncRequest report;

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
        int size() {
            return key.size() + report.getSerializedSize();
        }

        @Override
        Operation encode() {
            var request = report.toBuilder().setDeviceBytes(key);
            if (!report.getReported().isEmpty()) { // Without a report, a second attempt is harmless.
                if (isInDoubt) request.setWaitedMs(waitedMs());
                else request.setFirstAttempt(true);
            }
            return operation().setSyncDevice(request).build();
        }

        @Override
        void accept(Result answer) {
            result = answer.getSyncDevice();
        }
    }

    /** Deletes a document. Its result is whether there was one. */
    static final class Delete extends DeviceCall<Boolean> {
        private final DevicesDeleteRequest request;

        Delete(String device, DevicesDeleteRequest.Builder conditions) {
            super(device);
            request = conditions.setDeviceBytes(key).build();
        }

        @Override
        String name() {
            return "delete_device";
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        Operation encode() {
            return operation().setDeleteDevice(request).build();
        }

        @Override
        void accept(Result answer) {
            result = answer.getDeleteDevice().getDeleted();
        }
    }
}
