package holdfast.client;

import holdfast.v1.DevicesGrpc;
import holdfast.v1.DevicesOuterClass.DevicesWatchFleetRequest;
import holdfast.v1.DevicesOuterClass.DevicesWatchFleetResponse;
import holdfast.v1.DevicesOuterClass.FleetChange;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/**
 * Each change of many devices, once. The first element says that the watch has begun: to copy a fleet, list it then. One
 * thread iterates, and any may close.
 *
 * <p>A new watch fails if no node serves it within the timeout. After that it resumes at any node, after any outage.
 * COMPACTED means that the cluster no longer has the changes since its point.
 */
public final class FleetWatch implements Iterable<FleetWatch.Batch>, AutoCloseable {
    /** A node responds every 5 s. */
    private static final long SILENCE_MS = 8000;

    /**
     * What has changed since the batch before. Each device's changes are in order.
     *
     * @param point where a later watch continues. Store it even if there are no changes, because old points expire.
     */
    public record Batch(List<Change> changes, String point) {}

    /**
     * One write of a document. Its sections are JSON merge patches.
     *
     * @param isCreated the patches are the whole sections
     */
    public record Change(
            String device,
            String desired,
            String reported,
            String labels,
            boolean isCreated,
            boolean isDeleted,
            long revision) {
        private static Change of(FleetChange change) {
            return new Change(
                    change.getDevice(),
                    Devices.jsonObject(change.getDesired()),
                    Devices.jsonObject(change.getReported()),
                    Devices.jsonObject(change.getLabels()),
                    change.getCreated(),
                    change.getDeleted(),
                    change.getRevision());
        }
    }

    private final Pipeline pipeline;
    private final DevicesWatchFleetRequest.Builder request;
    private final ResumingStream<DevicesWatchFleetRequest, DevicesWatchFleetResponse> responses;
    /** The changes that no point covers yet. A resumed call repeats them. */
    private final List<Change> held = new ArrayList<>();

    private boolean hasBegun;
    /** The batch that the constructor has waited for, until it is iterated. */
    private Batch first;

    FleetWatch(Pipeline pipeline, String prefix, String since) {
        this.pipeline = pipeline;
        request = DevicesWatchFleetRequest.newBuilder()
                .setNamespace(pipeline.namespace)
                .setPrefixBytes(DeviceCalls.keyOf(prefix))
                .setPoint(since);
        responses = new ResumingStream<>(pipeline, DevicesGrpc.getWatchFleetMethod(), this::resume, SILENCE_MS);
        if (since.isEmpty()) first = receive(); // or it would miss the writes that its caller makes next
    }

    /** Ends when the watch or its client is closed. A second loop continues the first. */
    @Override
    public Iterator<Batch> iterator() {
        return Stream.generate(this::next).takeWhile(Objects::nonNull).iterator();
    }

    /** Ends the iteration. */
    @Override
    public void close() {
        responses.close();
    }

    private DevicesWatchFleetRequest resume() {
        held.clear();
        return request.build();
    }

    private Batch next() {
        var batch = first;
        first = null;
        return batch == null || responses.isOver() ? receive() : batch;
    }

    private Batch receive() {
        for (var response = responses.next(); response != null; response = responses.next()) {
            responses.noteEstablished();
            response.getChangesList().forEach(change -> held.add(Change.of(change)));
            boolean hasAdvanced = !response.getPoint().equals(request.getPoint());
            if (hasAdvanced || (!hasBegun && held.isEmpty())) return take(response.getPoint());
        }
        return null;
    }

    private Batch take(String point) {
        if (!held.isEmpty()) pipeline.tokens.markUnproven(pipeline.positions);
        var batch = new Batch(List.copyOf(held), point);
        held.clear();
        request.setPoint(point);
        hasBegun = true;
        return batch;
    }
}
