package holdfast.client;

import static holdfast.client.Options.require;

import holdfast.v1.DevicesOuterClass.DevicesSyncRequest;

/**
 * What a device says in {@link Devices#sync}. It is immutable: each method returns another one.
 *
 * <pre>{@code
 * devices.sync("lamp-17", DeviceSync.since(point).reporting("{\"mode\": \"eco\"}"));
 * }</pre>
 */
public final class DeviceSync {
    final DevicesSyncRequest request;

    private DeviceSync(DevicesSyncRequest.Builder request) {
        this.request = request.build();
    }

    /** @param point that of the settings which the device has; empty: it has none */
    public static DeviceSync since(String point) {
        return new DeviceSync(DevicesSyncRequest.newBuilder().setSince(point));
    }

    /** Also patches the reported state, with a JSON merge patch. */
    public DeviceSync reporting(String patch) {
        return new DeviceSync(request.toBuilder().setReported(DeviceUpdate.checked(patch)));
    }

    /** Makes the report the whole section. */
    public DeviceSync replacing() {
        return new DeviceSync(request.toBuilder().setReplace(true));
    }

    /** Orders reports. One that is lower than that of a report in the last 10 minutes is CONDITION_FAILED. */
    public DeviceSync sequence(long sequence) {
        require(sequence >= 0, "a sequence must be at least 0, not %s", sequence);
        return new DeviceSync(request.toBuilder().setSequence(sequence));
    }
}
