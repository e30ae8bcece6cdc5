package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.Types.TokenEntry;
import java.util.ArrayList;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;

/** For each position, the greatest pair of group and index that was merged. Its entries do not overlap. */
final class RangeMap {
    /** @param claim the number of the latest claim on these positions; 0 for what the client has seen itself */
    record Entry(Span span, long group, long index, long claim) {
        static Entry of(TokenEntry entry, long claim) {
            return new Entry(new Span(entry.getStart(), entry.getEnd()), entry.getGroup(), entry.getIndex(), claim);
        }

        private Entry over(ByteString start, ByteString end) {
            return new Entry(new Span(start, end), group, index, claim);
        }

        /** Both together, on the positions of [start, end). */
        private Entry joined(Entry other, ByteString start, ByteString end) {
            boolean isLater = group == other.group ? index > other.index : group > other.group;
            var later = isLater ? this : other;
            return new Entry(new Span(start, end), later.group, later.index, Math.max(claim, other.claim));
        }

        private boolean continues(Entry before) {
            return group == before.group
                    && index == before.index
                    && span.start().equals(before.span.end());
        }
    }

    private final NavigableMap<ByteString, Entry> byStart = new TreeMap<>(Places::compare);

    boolean isEmpty() {
        return byStart.isEmpty();
    }

    int size() {
        return byStart.size();
    }

    void clear() {
        byStart.clear();
    }

    void merge(Entry added) {
        var span = added.span();
        var same = byStart.get(span.start());
        if (same != null && same.span().end().equals(span.end())) { // nearly always: shards seldom change
            byStart.put(span.start(), same.joined(added, span.start(), span.end()));
            return;
        }
        var from = span.start();
        for (var known : overlapping(span)) {
            var shared = cut(known, span);
            put(added.over(from, shared.start()));
            put(known.joined(added, shared.start(), shared.end()));
            from = shared.end();
        }
        put(added.over(from, span.end()));
    }

    void mergeAll(RangeMap other) {
        other.byStart.values().forEach(this::merge);
    }

    /** Forgets these positions, except those with a later claim. */
    void remove(Span span, long latestClaim) {
        for (var known : overlapping(span)) {
            if (known.claim() <= latestClaim) cut(known, span);
        }
    }

    /** The entries that have a position of the span, in order. */
    List<Entry> overlapping(Span span) {
        if (byStart.isEmpty() || span.isEmpty()) return List.of();
        var first = byStart.floorKey(span.start());
        var found = new ArrayList<Entry>();
        for (var entry :
                byStart.subMap(first == null ? span.start() : first, span.end()).values()) {
            if (entry.span().overlaps(span)) found.add(entry);
        }
        return found;
    }

    /** The entries of a token, in order. Equal neighbours are joined. */
    List<TokenEntry> toMessages() {
        var joined = new ArrayList<Entry>();
        for (var entry : byStart.values()) {
            int last = joined.size() - 1;
            if (last >= 0 && entry.continues(joined.get(last))) {
                joined.set(
                        last,
                        entry.over(joined.get(last).span().start(), entry.span().end()));
            } else {
                joined.add(entry);
            }
        }
        return joined.stream().map(RangeMap::toMessage).toList();
    }

    private static TokenEntry toMessage(Entry entry) {
        return TokenEntry.newBuilder()
                .setStart(entry.span().start())
                .setEnd(entry.span().end())
                .setGroup(entry.group())
                .setIndex(entry.index())
                .build();
    }

    /** Removes the part of an entry that is within the span, and returns its positions. */
    private Span cut(Entry known, Span span) {
        var start = known.span().start();
        var end = known.span().end();
        byStart.remove(start);
        put(known.over(start, span.start()));
        put(known.over(span.end(), end));
        return new Span(
                Places.compare(start, span.start()) > 0 ? start : span.start(),
                Places.compare(end, span.end()) < 0 ? end : span.end());
    }

    private void put(Entry entry) {
        if (!entry.span().isEmpty()) byStart.put(entry.span().start(), entry);
    }
}
