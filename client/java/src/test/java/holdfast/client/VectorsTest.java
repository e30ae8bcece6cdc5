package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.protobuf.ByteString;
import holdfast.v1.Types.Units;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.List;
import org.junit.jupiter.api.Test;

/** The test vectors that the clients of all languages share. */
class VectorsTest {
    private static List<JsonElement> vectors(String name) throws IOException {
        var file = Path.of("../vectors.json");
        assumeTrue(Files.exists(file), "client/java was copied without client/vectors.json");
        return JsonParser.parseString(Files.readString(file))
                .getAsJsonObject()
                .getAsJsonArray(name)
                .asList();
    }

    @Test
    void aPlaceIsTheHashOfTheUnitAndThenTheKey() throws IOException {
        for (var element : vectors("places")) {
            var vector = element.getAsJsonObject();
            var key = ByteString.copyFromUtf8(vector.get("key").getAsString());
            var hash = ByteString.copyFrom(
                    HexFormat.of().parseHex(vector.get("hash").getAsString()));
            var units = Units.newBuilder()
                    .setParts(vector.get("parts").getAsInt())
                    .setSeparator(
                            ByteString.copyFromUtf8(vector.get("separator").getAsString()));
            assertEquals(hash.concat(key), Places.of(key, units.build()), vector.toString());
        }
    }

    @Test
    void endpointsAreReadAsInTheOtherClients() throws IOException {
        for (var element : vectors("endpoints")) {
            var vector = element.getAsJsonObject();
            var endpoints = Endpoint.parseAll(vector.get("text").getAsString());
            var addresses = vector.getAsJsonArray("addresses").asList();
            assertEquals(
                    addresses.stream().map(JsonElement::getAsString).toList(),
                    endpoints.stream().map(Endpoint::toString).toList());
            assertEquals(vector.get("tls").getAsBoolean(), endpoints.stream().anyMatch(Endpoint::wantsTls));
        }
    }

    @Test
    void badEndpointsAreRefused() throws IOException {
        for (var text : vectors("refused_endpoints")) {
            assertThrows(IllegalArgumentException.class, () -> Endpoint.parseAll(text.getAsString()), text.toString());
        }
    }

    /** Reads NAME/INCARNATION. Anything else is no cluster. */
    private static ClusterIdentity cluster(JsonElement text) {
        var parts = text.isJsonNull() ? new String[0] : text.getAsString().split("/");
        return parts.length == 2 ? new ClusterIdentity(parts[0], Long.parseLong(parts[1])) : null;
    }

    private static List<ClusterIdentity> clusters(JsonObject vector, String name) {
        return vector.getAsJsonArray(name).asList().stream()
                .map(text -> cluster("untried".equals(text.getAsString()) ? vector.get("own") : text))
                .toList();
    }

    @Test
    void aNewClusterIsFollowedAsInTheOtherClients() throws IOException {
        for (var element : vectors("following")) {
            var vector = element.getAsJsonObject();
            long silentMs = 1000 * vector.get("silent_s").getAsLong();
            var followed = Following.clusterToFollow(
                    cluster(vector.get("own")), clusters(vector, "endpoints"), clusters(vector, "learned"), silentMs);
            assertEquals(cluster(vector.get("follow")), followed.orElse(null), vector.toString());
        }
        for (var element : vectors("names")) {
            var vector = element.getAsJsonObject();
            var found = Following.clusterOfName(cluster(vector.get("own")), clusters(vector, "addresses"));
            assertEquals(cluster(vector.get("counts_as")), found, vector.toString());
        }
    }

    @Test
    void aPasswordIsNeverQuoted() {
        for (var text : List.of("user:secret@a:1", "user:secret,more@a:1", "http://a:1/?password=secret")) {
            var refusal = assertThrows(IllegalArgumentException.class, () -> Endpoint.parseAll(text));
            assertFalse(refusal.getMessage().contains("secret"), refusal.getMessage());
        }
    }
}
