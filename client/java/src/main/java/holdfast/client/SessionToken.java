package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Reason.REASON_BAD_TOKEN;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import holdfast.v1.Types.Token;
import holdfast.v1.Types.TokenEntry;
import java.util.*;

/** What a session has seen. Entries do not overlap, and have the greatest (group, index) of their range. */
final class SessionToken {
    private static final int ENTRIES_MAX = 1024;
    private static final Comparator<ByteString> ORDER = ByteString.unsignedLexicographicalComparator();
    private static final Comparator<TokenEntry> AGE =
            Comparator.comparingLong(TokenEntry::getGroup).thenComparingLong(TokenEntry::getIndex);
    private final NavigableMap<ByteString, TokenEntry> entries = new TreeMap<>(ORDER);
    private final Token.Builder origin = Token.newBuilder();
    /** Whether a node has named the cluster, and not only an imported token. */
    private boolean isConfirmed;

    private boolean isRefuted;

    /** Fails once if an imported token has turned out to be of another cluster. */
    synchronized Token forRead() {
        if (!isRefuted) return message();
        isRefuted = false;
        throw bad("that was imported is of another cluster, and is now dropped");
    }

    /** After an overflow it has no entries, which makes a SESSION read linearizable. */
    private Token message() {
        return origin.clone()
                .addAllEntries(isFull() ? List.of() : entries.values())
                .build();
    }

    synchronized void learn(Token seen) {
        if (isForeign(seen)) {
            isRefuted |= !isConfirmed; // otherwise the cluster was created again
            forget(origin.build());
        }
        isConfirmed |= !seen.getClusterId().isEmpty();
        addAll(seen);
    }

    private void addAll(Token seen) {
        if (!seen.getClusterId().isEmpty()) origin.setClusterId(seen.getClusterId());
        if (seen.getIncarnation() != 0) origin.setIncarnation(seen.getIncarnation());
        for (var entry : seen.getEntriesList()) if (!isFull()) raise(entry);
    }

    /** Drops a token that a node has refused, but not what was seen of a new cluster meanwhile. */
    synchronized void forget(Token sent) {
        if (isForeign(sent)) return;
        isConfirmed = false;
        entries.clear();
        origin.clear();
    }

    synchronized byte[] export() {
        if (isFull()) throw bad("would have over " + ENTRIES_MAX + " ranges: connect again");
        return message().toByteArray();
    }

    synchronized void merge(byte[] bytes) {
        try {
            var seen = Token.parseFrom(bytes);
            if (bytes.length > 0 && seen.getClusterId().isEmpty()) throw bad("names no cluster");
            for (var entry : seen.getEntriesList()) {
                if (!before(entry.getStart(), entry.getEnd()) || entry.getGroup() == 0) throw bad("is damaged");
            }
            if (isForeign(seen)) throw bad("is of another cluster, or another incarnation of " + seen.getClusterId());
            addAll(seen);
        } catch (InvalidProtocolBufferException problem) {
            throw bad("is damaged: " + problem.getMessage());
        }
    }

    private boolean isFull() {
        return entries.size() > ENTRIES_MAX;
    }

    private boolean isForeign(Token seen) {
        if (seen.getClusterId().isEmpty() || origin.getClusterId().isEmpty()) return false;
        if (!seen.getClusterId().equals(origin.getClusterId())) return true;
        return seen.getIncarnation() != origin.getIncarnation()
                && seen.getIncarnation() != 0
                && origin.getIncarnation() != 0;
    }

    private void raise(TokenEntry seen) {
        var start = seen.getStart();
        var first = Objects.requireNonNullElse(entries.floorKey(start), start);
        for (var known : List.copyOf(entries.subMap(first, seen.getEnd()).values())) {
            if (!before(seen.getStart(), known.getEnd())) continue;
            if (AGE.compare(known, seen) > 0) {
                add(seen, start, known.getStart());
                start = known.getEnd();
            } else {
                entries.remove(known.getStart());
                add(known, known.getStart(), seen.getStart());
                add(known, seen.getEnd(), known.getEnd());
            }
        }
        add(seen, start, seen.getEnd());
    }

    private void add(TokenEntry entry, ByteString start, ByteString end) {
        if (before(start, end))
            entries.put(start, entry.toBuilder().setStart(start).setEnd(end).build());
    }

    private static boolean before(ByteString a, ByteString b) {
        return ORDER.compare(a, b) < 0;
    }

    private static HoldfastException bad(String problem) {
        return new HoldfastException(REASON_BAD_TOKEN, OUTCOME_REFUSED, "the session token " + problem);
    }
}
