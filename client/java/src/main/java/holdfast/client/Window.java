package holdfast.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The unanswered frames of one stream. It decides when the next frame may leave.
 *
 * <p>No timer collects calls. A frame may leave while fewer than two have no result at all, so a lone call never waits
 * and frames grow with the load. A frame stops counting when it is late, so that a stuck shard holds up no other.
 */
final class Window {
    private static final int SILENT_FRAMES_MAX = 2;
    private static final int LATE_MS_MIN = 10;
    private static final int LATE_FACTOR = 3;
    /** A node answers each operation by its frame's timeout, counted from when it reads the frame. */
    private static final long OVERDUE_MS = 30_000;

    /** A frame that was sent. */
    static final class Frame {
        final boolean isForwarded;
        private final long sentAt;
        private long timeoutMs;
        private int bytes;
        private int unanswered;
        private boolean hasResult;

        Frame(boolean isForwarded, long sentAt) {
            this.isForwarded = isForwarded;
            this.sentAt = sentAt;
        }
    }

    /** An operation that was sent. Its call may have ended since. */
    record Sent(FramedCall<?> call, Shard shard, Frame frame) {}

    private final Map<Long, Sent> bySequence = new HashMap<>();
    /** The oldest first. */
    private final Deque<Frame> frames = new ArrayDeque<>();

    private final int framesMax;
    /** How long the first result of a frame usually takes. */
    private double usualMs;

    Window(int framesInFlightMax, double roundTripMs) {
        framesMax = Math.max(1, framesInFlightMax - 1); // a node with a full window reads no pings
        usualMs = roundTripMs;
    }

    boolean isEmpty() {
        return frames.isEmpty();
    }

    boolean isCrowded() {
        return 2 * frames.size() >= framesMax;
    }

    double usualMs() {
        return usualMs;
    }

    boolean mayLeave(long now) {
        if (frames.size() >= framesMax) return false;
        int silent = 0;
        for (var newestFirst = frames.descendingIterator(); newestFirst.hasNext(); ) {
            var frame = newestFirst.next();
            if (now - frame.sentAt >= lateMs()) break;
            if (!frame.hasResult) silent++;
        }
        return silent < SILENT_FRAMES_MAX;
    }

    /** The size of the frames that have no result at all, and so may not have arrived yet. */
    int silentBytes() {
        int bytes = 0;
        for (var frame : frames) {
            if (!frame.hasResult) bytes += frame.bytes;
        }
        return bytes;
    }

    /** Whether the node has broken its promise to answer. */
    boolean isOverdue(long now) {
        var oldest = frames.peekFirst();
        return oldest != null && now > oldest.sentAt + oldest.timeoutMs + OVERDUE_MS;
    }

    void add(Frame frame, FramedCall<?> call, Shard shard) {
        bySequence.put(call.sequence, new Sent(call, shard, frame));
        frame.bytes += call.size();
        frame.unanswered++;
        shard.unanswered++;
    }

    /** The frame has all its operations, and leaves. */
    void sent(Frame frame, long timeoutMs) {
        frame.timeoutMs = timeoutMs;
        frames.addLast(frame);
    }

    /** Removes the operation that a result belongs to. Null: there is none. */
    Sent answered(long sequence, long now) {
        var sent = bySequence.remove(sequence);
        if (sent == null) return null;
        var frame = sent.frame();
        if (!frame.hasResult) {
            frame.hasResult = true;
            // One frame of a stuck shard must not make a long wait usual.
            usualMs += (Math.min(now - frame.sentAt, lateMs()) - usualMs) / 8;
        }
        sent.shard().unanswered--;
        frame.unanswered--;
        if (frame.unanswered == 0) frames.remove(frame);
        return sent;
    }

    /** Removes all operations, because the stream is lost. */
    List<Sent> drain() {
        var all = new ArrayList<>(bySequence.values());
        all.forEach(sent -> sent.shard().unanswered--);
        bySequence.clear();
        frames.clear();
        return all;
    }

    private double lateMs() {
        return Math.max(LATE_MS_MIN, LATE_FACTOR * usualMs);
    }
}
