package holdfast.client;

import com.google.protobuf.ByteString;

/** The positions of [start, end). A position is a namespace, a zero byte and a place. */
record Span(ByteString start, ByteString end) {
    private static final ByteString ZERO = ByteString.copyFrom(new byte[] {0});

    static Span ofNamespace(String namespace) {
        return new Span(ByteString.copyFromUtf8(namespace + "\0"), ByteString.copyFromUtf8(namespace + "\1"));
    }

    /** Of a namespace's span: the part with only this place. */
    Span place(ByteString place) {
        var position = start.concat(place);
        return new Span(position, position.concat(ZERO));
    }

    /** Of a namespace's span: the part with these places. An empty end has no bound. */
    Span places(ByteString from, ByteString to) {
        return new Span(start.concat(from), to.isEmpty() ? end : start.concat(to));
    }

    boolean isEmpty() {
        return Places.compare(start, end) >= 0;
    }

    boolean overlaps(Span other) {
        return Places.compare(start, other.end) < 0 && Places.compare(other.start, end) < 0;
    }
}
