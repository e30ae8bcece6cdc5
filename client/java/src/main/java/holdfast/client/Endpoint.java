package holdfast.client;

import static holdfast.client.Options.require;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;

/**
 * A name or address at which nodes answer. All of Holdfast's clients read it by the same rules.
 *
 * @param host an IPv6 address has its brackets
 * @param wantsTls whether its scheme is https or grpcs
 */
record Endpoint(String host, int port, boolean wantsTls) {
    private static final int PORT_MAX = 65_535;
    private static final Pattern SYNTAX = Pattern.compile("(?i)(?:(?:http|grpc)(?<tls>s)?://|dns:/*|ipv[46]:)?"
            + "(?<host>[\\w.-]+|\\[[\\w:.%-]+]):0*(?<port>[1-9]\\d{0,4})/?");
    private static final Pattern SECRET = Pattern.compile("(?s).*@|holdfast_\\w+|(?<=[?#]).*");

    /** Reads a list with commas or spaces. Throws IllegalArgumentException. */
    static List<Endpoint> parseAll(String text) {
        // A password may have commas and spaces, so no part before the sign may be quoted.
        require(!text.contains("@"), "the endpoint \"%s\" is not HOST:PORT", withoutSecrets(text));
        var endpoints = new ArrayList<Endpoint>();
        for (var word : text.split("[,\\s]+")) {
            if (word.isEmpty()) continue;
            var endpoint = parse(word);
            require(endpoint.isPresent(), "the endpoint \"%s\" is not HOST:PORT", withoutSecrets(word));
            endpoints.add(endpoint.get());
        }
        require(!endpoints.isEmpty(), "give at least one endpoint as HOST:PORT");
        return endpoints;
    }

    static Optional<Endpoint> parse(String text) {
        var parts = SYNTAX.matcher(text);
        if (!parts.matches()) return Optional.empty();
        int port = Integer.parseInt(parts.group("port"));
        if (port > PORT_MAX) return Optional.empty();
        return Optional.of(new Endpoint(parts.group("host"), port, parts.group("tls") != null));
    }

    private static String withoutSecrets(String text) {
        return SECRET.matcher(text).replaceAll("...");
    }

    @Override
    public String toString() {
        return host + ":" + port;
    }
}
