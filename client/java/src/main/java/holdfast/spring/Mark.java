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

    private static final long EIGHT_SPACES = 0x2020202020202020L;
    /** A tab has this bit of its byte, and a space has not. */
    private static final long LOWEST_BITS = 0x0101010101010101L;
    /** A product with this has the lowest bits of eight bytes side by side in its highest byte. */
    private static final long GATHER = 0x0102040810204080L;

    /** Returns null if the value has none, as when another language has stored it. Each hit reads it, 8 bytes a step. */
    static Mark in(ByteString stored) {
        if (stored.size() <= BYTES) return null;
        var tail = stored.substring(stored.size() - BYTES).asReadOnlyByteBuffer();
        long bits = 0;
        while (tail.hasRemaining()) {
            long word = tail.getLong();
            long tabs = word & LOWEST_BITS;
            long blanks = EIGHT_SPACES - tabs * (' ' - '\t');
            if (word != blanks) return null;
            long eightBits = (tabs * GATHER) >>> (Long.SIZE - Byte.SIZE);
            bits = bits << Byte.SIZE | eightBits;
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
