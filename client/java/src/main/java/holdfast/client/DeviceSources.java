package holdfast.client;

import holdfast.v1.DevicesOuterClass.DeviceDefault;
import holdfast.v1.DevicesOuterClass.DeviceDocument;
import holdfast.v1.DevicesOuterClass.DeviceField;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * Where the desired settings of a device come from. All paths are JSON Pointers, such as "/net/mtu".
 *
 * @param fields the paths of all desired fields
 * @param defaults those of the device's groups, including those that do not apply
 * @param rollouts for each path, the rollout that has set or deleted it, and whose undo would revert that
 * @param unset the fields that were unset, so that they get no default
 * @param fallbacks the fields that have what the device had reported before it got a value that it has lost again
 */
public record DeviceSources(
        List<String> fields,
        List<Default> defaults,
        Map<String, String> rollouts,
        List<String> unset,
        List<String> fallbacks) {
    /**
     * The value that a group gives a field of one device.
     *
     * @param value JSON
     * @param rollout the one that gave the group this value, or else the group's name
     * @param applies false if the device has a value of its own, the field was unset, or the default is withheld
     * @param problem why it is withheld, or why the device keeps it although no group gives it; usually empty
     */
    public record Default(String path, String value, String group, String rollout, boolean applies, String problem) {
        private static Default of(DeviceDefault it) {
            return new Default(
                    it.getPath(), it.getValue(), it.getGroup(), it.getRollout(), it.getApplies(), it.getProblem());
        }
    }

    /** Who has decided a field. */
    public enum Kind {
        OWN,
        ROLLOUT,
        GROUP,
        FALLBACK,
        UNSET,
        /** The document was read without its sources, or by the device itself. */
        UNKNOWN
    }

    /**
     * Where one field comes from.
     *
     * @param name of the group or the rollout; empty for the other kinds
     */
    public record Source(Kind kind, String name) {}

    /** Takes a document in the full view. A node hides the sources from the device itself, together with the labels. */
    static Optional<DeviceSources> of(DeviceDocument found) {
        if (!found.hasLabels()) return Optional.empty();
        var fields = found.getDesired().getFieldsList().stream().map(DeviceField::getPath);
        return Optional.of(new DeviceSources(
                fields.toList(),
                found.getDefaultsList().stream().map(Default::of).toList(),
                Map.copyOf(found.getRolloutsMap()),
                List.copyOf(found.getUnsetList()),
                List.copyOf(found.getFallbacksList())));
    }

    Optional<Source> find(String path) {
        var pointer = path.startsWith("/") ? path : "/" + path;
        for (var each : defaults) {
            if (each.applies && each.path.equals(pointer)) return Optional.of(new Source(Kind.GROUP, each.group));
        }
        if (fallbacks.contains(pointer)) return Optional.of(new Source(Kind.FALLBACK, ""));
        if (rollouts.containsKey(pointer)) return Optional.of(new Source(Kind.ROLLOUT, rollouts.get(pointer)));
        if (fields.contains(pointer)) return Optional.of(new Source(Kind.OWN, ""));
        boolean isUnset = unset.stream().anyMatch(each -> (pointer + "/").startsWith(each + "/"));
        return isUnset ? Optional.of(new Source(Kind.UNSET, "")) : Optional.empty();
    }
}
