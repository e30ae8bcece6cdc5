package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;

import com.google.protobuf.ByteString;
import holdfast.client.SessionTokens.Basis;
import holdfast.v1.Types.Token;
import holdfast.v1.Types.TokenEntry;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;

class SessionTokensTest {
    private static final Span NAMESPACE = Span.ofNamespace("shop");
    private final SessionTokens tokens = new SessionTokens(NAMESPACE);

    private static Span places(int from, int to) {
        return NAMESPACE.places(
                ByteString.copyFrom(new byte[] {(byte) from}), ByteString.copyFrom(new byte[] {(byte) to}));
    }

    private static TokenEntry entry(int from, int to, long group, long index) {
        var span = places(from, to);
        return TokenEntry.newBuilder()
                .setStart(span.start())
                .setEnd(span.end())
                .setGroup(group)
                .setIndex(index)
                .build();
    }

    private void claim(TokenEntry entry) {
        tokens.claim(
                Token.newBuilder().setClusterId("c").addEntries(entry).build().toByteArray());
    }

    private Basis basisAt(int place) {
        return tokens.collect(places(place, place + 1), new RangeMap());
    }

    @Test
    void eachPositionKeepsItsGreatestGroupAndIndex() {
        var random = new Random(1);
        var expected = new long[200];
        for (int step = 0; step < 300; step++) {
            int from = random.nextInt(120, 140); // around the sign bit
            int to = random.nextInt(from + 1, 141);
            var entry = entry(from, to, 1 + step / 20 + random.nextInt(3), random.nextInt(100));
            if (random.nextBoolean()) tokens.learn(entry);
            else claim(entry);
            for (int place = from; place < to; place++) {
                expected[place] = Math.max(expected[place], 100 * entry.getGroup() + entry.getIndex());
            }
            for (int place = 120; place < 140; place++) {
                var collected = new RangeMap();
                tokens.collect(places(place, place + 1), collected);
                var found = collected.overlapping(places(place, place + 1));
                assertEquals(
                        expected[place],
                        found.stream()
                                .mapToLong(at -> 100 * at.group() + at.index())
                                .sum());
            }
        }
    }

    @Test
    void aLinearizableAnswerRemovesOnlyEarlierClaimsOfItsRange() {
        claim(entry(1, 9, 1, 1000));
        long whenSent = tokens.latestClaim();
        claim(entry(3, 4, 1, 7));
        tokens.prove(entry(1, 5, 1, 6), whenSent);
        assertEquals(List.of(Basis.SEEN, Basis.CLAIMED, Basis.CLAIMED), List.of(basisAt(2), basisAt(3), basisAt(5)));
    }

    @Test
    void whatWasLearnedWithoutATokenNeedsALaterLinearizableRead() {
        long before = tokens.latestClaim();
        tokens.markUnproven(NAMESPACE);
        tokens.prove(entry(1, 5, 1, 6), before);
        assertEquals(Basis.UNPROVEN, basisAt(2));
        tokens.prove(entry(1, 5, 1, 6), tokens.latestClaim());
        assertEquals(List.of(Basis.SEEN, Basis.UNPROVEN), List.of(basisAt(2), basisAt(5)));
    }

    @Test
    void anExportedTokenHasTheImportedClaims() throws Exception {
        tokens.learn(entry(1, 5, 1, 6));
        claim(entry(5, 9, 2, 7));
        var exported = Token.parseFrom(tokens.export()).getEntriesList();
        assertEquals(List.of(entry(1, 5, 1, 6), entry(5, 9, 2, 7)), exported);
    }

    @Test
    void aTokenOfAnotherClusterFailsOneRead() {
        claim(entry(1, 9, 1, 1000));
        tokens.confirm(new ClusterIdentity("other", 1));
        assertNotNull(tokens.takeRefutation());
        assertNull(tokens.takeRefutation());
        assertEquals(Basis.SEEN, basisAt(2));
    }
}
