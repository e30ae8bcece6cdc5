package holdfast.client;

import com.google.protobuf.ByteString;
import com.rfksystems.blake2b.Blake2b;
import holdfast.v1.Types.Units;

/** The place of a key, by which the shard map is ordered. */
final class Places {
    private static final int HASH_BYTES = 8;

    private Places() {}

    /** @param units null: the namespace is not hashed */
    static ByteString of(ByteString key, Units units) {
        if (units == null) return key;
        var place = new byte[HASH_BYTES + key.size()];
        key.copyTo(place, HASH_BYTES);
        var digest = new Blake2b(null, HASH_BYTES, null, null);
        digest.update(place, HASH_BYTES, unitLength(key, units));
        digest.digest(place, 0);
        return ByteString.copyFrom(place);
    }

    /** Compares places or positions as unsigned bytes. Protobuf's own comparator allocates two iterators. */
    static int compare(ByteString left, ByteString right) {
        int shared = Math.min(left.size(), right.size());
        for (int at = 0; at < shared; at++) {
            int order = Byte.compareUnsigned(left.byteAt(at), right.byteAt(at));
            if (order != 0) return order;
        }
        return Integer.compare(left.size(), right.size());
    }

    private static int unitLength(ByteString key, Units units) {
        if (units.getParts() == 0) return key.size();
        byte separator = units.getSeparator().byteAt(0);
        int parts = 0;
        for (int at = 0; at < key.size(); at++) {
            if (key.byteAt(at) != separator) continue;
            parts++;
            if (parts == units.getParts()) return at + 1;
        }
        return key.size();
    }
}
