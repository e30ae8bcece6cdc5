package holdfast.client;

import static holdfast.client.Options.require;

import holdfast.v1.DevicesOuterClass.DeviceRow;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;

/**
 * The patches and conditions of {@link Devices#update}. It is immutable: each method returns another one.
 *
 * <p>A patch is a JSON merge patch (RFC 7396): objects are merged, null deletes, and all else replaces.
 *
 * <pre>{@code
 * devices.update("lamp-17", DeviceUpdate.desired("{\"mode\": \"eco\"}").ifVersion(4));
 * }</pre>
 */
public final class DeviceUpdate {
    private static final DeviceUpdate EMPTY = new DeviceUpdate(DevicesUpdateRequest.newBuilder());

    final DevicesUpdateRequest request;

    private DeviceUpdate(DevicesUpdateRequest.Builder request) {
        // A node that does not know rows would apply the patch and ignore the row.
        boolean hasPatch =
                !request.getReported().isEmpty() || !request.getLabels().isEmpty();
        require(!request.hasRow() || !hasPatch, "a row cannot be combined with a patch: make two updates");
        this.request = request.build();
    }

    /** Patches the desired settings. */
    public static DeviceUpdate desired(String patch) {
        return new DeviceUpdate(DevicesUpdateRequest.newBuilder().setDesired(checked(patch)));
    }

    /**
     * Replaces all desired settings with a row of your database, unless the document has a newer version of that row.
     * Needs feature level 7.
     *
     * @param rowVersion rises with each change of the row, including its deletion
     * @param desired a JSON object, which is empty for a deleted row
     */
    public static DeviceUpdate row(long rowVersion, String desired) {
        require(rowVersion >= 0, "a row version must be at least 0, not %s", rowVersion);
        var row = DeviceRow.newBuilder().setVersion(rowVersion).setDesired(checked(desired));
        return new DeviceUpdate(DevicesUpdateRequest.newBuilder().setRow(row));
    }

    /** Patches the reported state. */
    public static DeviceUpdate reported(String patch) {
        return EMPTY.andReported(patch);
    }

    /** Patches the labels, whose values are strings. */
    public static DeviceUpdate labels(String patch) {
        return EMPTY.andLabels(patch);
    }

    /** Also patches the reported state. */
    public DeviceUpdate andReported(String patch) {
        return new DeviceUpdate(request.toBuilder().setReported(checked(patch)));
    }

    /** Also patches the labels. */
    public DeviceUpdate andLabels(String patch) {
        return new DeviceUpdate(request.toBuilder().setLabels(checked(patch)));
    }

    /** Also deletes the fields of the patched sections that their patches do not have. */
    public DeviceUpdate replacing() {
        return new DeviceUpdate(request.toBuilder().setReplace(true));
    }

    /** Only if the document has this version; 0: if there is none. */
    public DeviceUpdate ifVersion(long version) {
        return new DeviceUpdate(request.toBuilder().setIfVersion(Devices.checkedVersion(version)));
    }

    /** Only if this is the highest revision of the patched sections; 0: if they were never changed. */
    public DeviceUpdate ifRevision(long revision) {
        return new DeviceUpdate(request.toBuilder().setIfRevision(revision));
    }

    private static String checked(String patch) {
        require(!patch.isEmpty(), "the patch is empty: give a JSON object, such as {}");
        int size = Codec.UTF8.encode().apply(patch).size();
        require(size <= 1 << 20, "the patch has %s bytes, but a section may have only 64 KiB", size);
        return patch;
    }
}
