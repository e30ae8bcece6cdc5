package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.DevicesGrpc;
import holdfast.v1.DevicesOuterClass.DevicesWatchRequest;
import holdfast.v1.DevicesOuterClass.DevicesWatchResponse;
import java.util.Iterator;
import java.util.Objects;
import java.util.stream.Stream;

/**
 * What the caller has missed of a device's section, and then its changes. Changes close together may come as one. One
 * thread iterates, and any may close.
 *
 * <p>A new watch fails if no node serves it within the timeout. After that it resumes at any node, after any outage.
 */
public final class DeviceWatch implements Iterable<DeviceWatch.Change>, AutoCloseable {
    /**
     * A change of the section.
     *
     * @param patch a JSON merge patch
     * @param isFull the patch is the whole section: drop what you have before you apply it
     * @param isMissing there is no document; keep what you have, unless {@code isFull} is set too
     * @param point where a later watch or sync continues after this change
     */
    public record Change(String patch, boolean isFull, boolean isMissing, String point) {}

    private final Pipeline pipeline;
    private final DevicesWatchRequest.Builder request;
    private final ResumingStream<DevicesWatchRequest, DevicesWatchResponse> responses;

    DeviceWatch(Pipeline pipeline, ByteString device, String section, String since) {
        this.pipeline = pipeline;
        request = DevicesWatchRequest.newBuilder()
                .setNamespace(pipeline.namespace)
                .setDeviceBytes(device)
                .setSection(section)
                .setSince(since)
                .setWithToken(true);
        // The call is silent while nothing changes. The pings of its connection notice a frozen node.
        responses =
                new ResumingStream<>(pipeline, DevicesGrpc.getWatchMethod(), request::build, ResumingStream.FOREVER_MS);
    }

    /** Ends when the watch or its client is closed. A second loop continues the first. */
    @Override
    public Iterator<Change> iterator() {
        return Stream.generate(this::next).takeWhile(Objects::nonNull).iterator();
    }

    /** Ends the iteration. */
    @Override
    public void close() {
        responses.close();
    }

    private Change next() {
        for (var response = responses.next(); response != null; response = responses.next()) {
            responses.noteEstablished();
            boolean isNews = !response.getPoint().equals(request.getSince()); // a new call responds in any case
            if (isNews) return take(response);
        }
        return null;
    }

    private Change take(DevicesWatchResponse response) {
        var token = SessionTokens.parse(response.getToken());
        if (token.getEntriesCount() == 0) pipeline.tokens.markUnproven(pipeline.positions);
        else pipeline.tokens.learn(token);
        request.setSince(response.getPoint());
        var patch = Devices.jsonObject(response.getPatch());
        return new Change(patch, response.getFull(), response.getMissing(), response.getPoint());
    }
}
