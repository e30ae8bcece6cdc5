package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_BAD_TOKEN;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import holdfast.v1.Types;
import holdfast.v1.Types.Token;
import holdfast.v1.Types.TokenEntry;

/**
 * What a client has seen, so that no SESSION read is older. All threads may use it.
 *
 * <p>Imported tokens may be false, so they are kept apart as claims. A linearizable answer removes the claims that
 * were made before its read was sent. So a false token costs one slow read.
 */
final class SessionTokens {
    static final int ENTRIES_MAX = 1024;
    private static final int CLAIMS_MAX = 8 * ENTRIES_MAX;
    /** Room for two positions. Entries travel in frames that other calls share, and must not make those too large. */
    private static final int ENTRY_BYTES_MAX = 2500;

    /** What a SESSION read of some positions depends on. */
    enum Basis {
        /** Only the client's own answers. */
        SEEN,
        /** Also an imported token. */
        CLAIMED,
        /** Something that the client has learned without a token. The read must be linearizable. */
        UNPROVEN
    }

    private final Span namespace;
    private final RangeMap seen = new RangeMap();
    private final RangeMap claimed = new RangeMap();
    private final RangeMap unproven = new RangeMap();
    /** Until a node has named the cluster, that of the imported tokens. Null: there are none. */
    private ClusterIdentity cluster;

    private boolean isConfirmed;
    private boolean isRefuted;
    private boolean hasDroppedClaims;
    private long highestSeenGroup;
    private long highestClaimedGroup;
    private volatile long latestClaim;

    SessionTokens(Span namespace) {
        this.namespace = namespace;
    }

    /** A node has named the cluster. What is known of another one means nothing here. */
    synchronized void confirm(ClusterIdentity named) {
        if (cluster != null && !cluster.fits(named)) {
            isRefuted = !isConfirmed; // otherwise the cluster was created again
            seen.clear();
            claimed.clear();
            unproven.clear();
            hasDroppedClaims = false;
            highestSeenGroup = 0;
            highestClaimedGroup = 0;
        }
        cluster = named;
        isConfirmed = true;
    }

    /** Once, if a token that was imported before the first connection is of another cluster. Otherwise null. */
    synchronized Types.Error takeRefutation() {
        if (!isRefuted) return null;
        isRefuted = false;
        return bad("that was imported is of another cluster, and is now dropped")
                .details();
    }

    synchronized void learn(TokenEntry entry) {
        seen.merge(RangeMap.Entry.of(entry, 0));
        highestSeenGroup = Math.max(highestSeenGroup, entry.getGroup());
    }

    synchronized void learn(Token token) {
        if (isOurs(token)) token.getEntriesList().forEach(this::learn);
    }

    /** The client has learned something about these positions without a token. */
    synchronized void markUnproven(Span span) {
        unproven.merge(new RangeMap.Entry(span, 0, 0, nextClaim()));
    }

    /** The number of the latest claim. A read notes it when it is sent. */
    long latestClaim() {
        return latestClaim;
    }

    /** A linearizable read, sent after this claim, was answered with this entry. */
    synchronized void prove(TokenEntry entry, long claim) {
        if (claimed.isEmpty() && unproven.isEmpty()) return;
        var span = new Span(entry.getStart(), entry.getEnd());
        claimed.remove(span, claim);
        unproven.remove(span, claim);
        if (claimed.isEmpty()) highestClaimedGroup = 0;
    }

    synchronized void prove(Token token, long claim) {
        if (isOurs(token)) token.getEntriesList().forEach(entry -> prove(entry, claim));
    }

    /** The latest group of the client's namespace that a token names. */
    synchronized long highestGroup() {
        return Math.max(highestSeenGroup, highestClaimedGroup);
    }

    /** Adds the entries that a SESSION read of these positions must send, unless they would not fit a token. */
    synchronized Basis collect(Span read, RangeMap entries) {
        if (!unproven.overlapping(read).isEmpty()) return Basis.UNPROVEN;
        var own = seen.overlapping(read);
        var claims = claimed.overlapping(read);
        int mostAdded = claims.isEmpty() ? own.size() : 2 * (own.size() + claims.size()); // overlaps are cut
        if (entries.size() + mostAdded > ENTRIES_MAX) return Basis.UNPROVEN;
        own.forEach(entries::merge);
        claims.forEach(entries::merge);
        return claims.isEmpty() ? Basis.SEEN : Basis.CLAIMED;
    }

    synchronized Token toToken(RangeMap entries) {
        var token = Token.newBuilder().addAllEntries(entries.toMessages());
        if (cluster != null) token.setClusterId(cluster.name()).setIncarnation(cluster.incarnation());
        return token.build();
    }

    synchronized byte[] export() {
        var all = new RangeMap();
        all.mergeAll(seen);
        all.mergeAll(claimed);
        var token = toToken(all);
        if (hasDroppedClaims || token.getEntriesCount() > ENTRIES_MAX) {
            throw bad("would have over " + ENTRIES_MAX + " ranges: connect again");
        }
        return token.toByteArray();
    }

    /** Adds the entries of another client's token as claims. */
    synchronized void claim(byte[] bytes) {
        if (bytes.length == 0) return;
        var token = checked(bytes);
        var origin = ClusterIdentity.of(token);
        if (cluster != null && !cluster.fits(origin)) {
            throw bad("is of another cluster, or another incarnation of " + origin.name());
        }
        if (!isConfirmed && (cluster == null || cluster.incarnation() == 0)) cluster = origin;
        if (claimed.size() + token.getEntriesCount() > CLAIMS_MAX) {
            hasDroppedClaims = true;
            markUnproven(namespace);
            return;
        }
        long claim = nextClaim();
        for (var message : token.getEntriesList()) {
            var entry = RangeMap.Entry.of(message, claim);
            claimed.merge(entry);
            if (entry.span().overlaps(namespace)) highestClaimedGroup = Math.max(highestClaimedGroup, entry.group());
        }
    }

    /** Reads the token of a response of Devices. Without a readable one, it has no entries. */
    static Token parse(ByteString bytes) {
        try {
            return Token.parseFrom(bytes);
        } catch (InvalidProtocolBufferException damaged) {
            return Token.getDefaultInstance();
        }
    }

    private long nextClaim() {
        latestClaim++;
        return latestClaim;
    }

    private boolean isOurs(Token token) {
        return cluster != null && cluster.fits(ClusterIdentity.of(token));
    }

    private static Token checked(byte[] bytes) {
        try {
            var token = Token.parseFrom(bytes);
            if (token.getClusterId().isEmpty()) throw bad("names no cluster");
            if (!token.getEntriesList().stream().allMatch(SessionTokens::isSound)) throw bad("is damaged");
            return token;
        } catch (InvalidProtocolBufferException problem) {
            throw bad("is damaged: " + problem.getMessage());
        }
    }

    private static boolean isSound(TokenEntry entry) {
        boolean hasPositions = Places.compare(entry.getStart(), entry.getEnd()) < 0;
        boolean isSmall = entry.getSerializedSize() <= ENTRY_BYTES_MAX;
        return hasPositions && isSmall && entry.getGroup() > 0 && entry.getIndex() >= 0;
    }

    private static HoldfastException bad(String problem) {
        return new HoldfastException(Failures.refused(REASON_BAD_TOKEN, "the session token " + problem));
    }
}
