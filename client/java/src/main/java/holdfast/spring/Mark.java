package holdfast.spring;

import com.google.protobuf.ByteString;

/**
 * Tells what plain JSON does not: a value's declared type, and the classes of its key. It follows the value as 64 spaces
 * and tabs, which other readers ignore. See docs/internals/formats.md#cached-values.
 *
 * @param type is a hash of the type's name
 * @param keyKinds is {@link CacheKey#kinds}, or ANY_KEY unless a method has loaded the value
 */
record Mark(int type, int keyKinds) {
    static final int ANY_KEY = 0;
    static final int BYTES = 64;

    /** Returns null if the value has none, as when another language has stored it. */
    static Mark in(ByteString stored) {
        if (stored.size() <= BYTES) return null;
        long bits = 0;
        for (byte each : stored.substring(stored.size() - BYTES).toByteArray()) {
            if (each != ' ' && each != '\t') return null;
            bits = bits << 1 | (each == '\t' ? 1 : 0);
        }
        return new Mark((int) (bits >>> Integer.SIZE), (int) bits);
    }

    static int hashOf(ValueType type) {
        return type.name().hashCode();
    }

    ByteString appendTo(ByteString value) {
        long bits = (long) type << Integer.SIZE | Integer.toUnsignedLong(keyKinds);
        var blanks = new byte[BYTES];
        for (int at = 0; at < BYTES; at++) blanks[at] = (byte) (bits << at < 0 ? '\t' : ' ');
        return value.concat(ByteString.copyFrom(blanks));
    }
}
