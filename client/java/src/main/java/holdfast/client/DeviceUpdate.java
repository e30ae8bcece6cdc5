package holdfast.client;

import static holdfast.client.Options.require;

import holdfast.v1.DevicesOuterClass.DeviceRow;
import holdfast.v1.DevicesOuterClass.DevicesUpdateRequest;
import java.util.List;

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
        boolean hasReport = !request.getReported().isEmpty();
        require(!request.hasRow() || !hasReport, "a row cannot be combined with a report: make two updates");
        boolean hasPatch = hasReport || !request.getLabels().isEmpty();
        require(request.getResetPathsCount() == 0 || !hasPatch, "a reset cannot have a patch: make two updates");
        this.request = request.build();
    }

    /** Patches the desired settings. */
    public static DeviceUpdate desired(String patch) {
        return new DeviceUpdate(DevicesUpdateRequest.newBuilder().setDesired(checked(patch)));
    }

    /**
     * Replaces the device's own values with a row of your database, unless the document has a newer version of that
     * row. {@link #andLabels} adds the row's labels, which replace all labels.
     *
     * @param rowVersion rises with each change of the row, including its deletion
     * @param desired a JSON object, which is empty for a deleted row
     */
    public static DeviceUpdate row(long rowVersion, String desired) {
        require(rowVersion >= 0, "a row version must be at least 0, not %s", rowVersion);
        var row = DeviceRow.newBuilder().setVersion(rowVersion).setDesired(checked(desired));
        return new DeviceUpdate(DevicesUpdateRequest.newBuilder().setRow(row));
    }

    /** A row that exists but has no settings, so that the device gets only the defaults of its groups. */
    public static DeviceUpdate emptyRow(long rowVersion) {
        var request = row(rowVersion, "{}").request.toBuilder();
        request.getRowBuilder().setLive(true);
        return new DeviceUpdate(request);
    }

    /**
     * Removes the device's own values. Each field then has the default of the device's group, or disappears.
     *
     * @param paths fields or objects of the desired settings, such as "net/mtu"
     */
    public static DeviceUpdate reset(String... paths) {
        require(paths.length > 0, "there is no path: name a field, such as net/mtu");
        return new DeviceUpdate(DevicesUpdateRequest.newBuilder().addAllResetPaths(List.of(paths)));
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

    static String checked(String patch) {
        require(!patch.isEmpty(), "the patch is empty: give a JSON object, such as {}");
        int size = Codec.UTF8.encode().apply(patch).size();
        require(size <= 1 << 20, "the patch has %s bytes, but a section may have only 64 KiB", size);
        return patch;
    }
}
