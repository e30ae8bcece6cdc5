package holdfast.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;

/** The turns that wait for a frame to one node. */
final class Outbox {
    static final int FRAME_OPERATIONS = 512;
    static final int FRAME_BYTES = 1 << 20;

    /** Whether its frames have {@code forward}. */
    final boolean isForwarded;

    private final Queue<Turn> waiting = new ArrayDeque<>();
    /** Turns that were passed over because their shard may be stuck. They are older than those that wait. */
    private final Map<Shard, Queue<Turn>> heldBack = new LinkedHashMap<>();

    /** The turns of one frame. */
    private static final class Load {
        private final List<Turn> turns = new ArrayList<>();
        private int operations;
        private int bytes;

        /** Moves the queue's first turn here. False: the frame is full. */
        boolean takeFrom(Queue<Turn> queue) {
            var turn = queue.element();
            if (turn.open > 0) {
                boolean fits = operations + turn.open <= FRAME_OPERATIONS && bytes + turn.size <= FRAME_BYTES;
                if (!fits && !turns.isEmpty()) return false;
                turns.add(turn);
                operations += turn.open;
                bytes += turn.size;
            }
            queue.remove();
            return true;
        }
    }

    Outbox(boolean isForwarded) {
        this.isForwarded = isForwarded;
    }

    void add(Turn turn) {
        waiting.add(turn);
    }

    boolean isEmpty() {
        return waiting.isEmpty() && heldBack.isEmpty();
    }

    /**
     * Removes the turns of the next frame, which may be none.
     *
     * @param isCrowded take only those of shards without unanswered operations
     */
    List<Turn> take(boolean isCrowded) {
        var load = new Load();
        if (!heldBack.isEmpty() && !takeHeldBack(load, isCrowded)) return load.turns;
        while (!waiting.isEmpty()) {
            var shard = waiting.element().shard;
            if (isCrowded && shard.unanswered > 0) {
                heldBack.computeIfAbsent(shard, stuck -> new ArrayDeque<>()).add(waiting.remove());
            } else if (!load.takeFrom(waiting)) {
                break;
            }
        }
        return load.turns;
    }

    /** Removes all turns. */
    List<Turn> drain() {
        var all = new ArrayList<Turn>();
        heldBack.values().forEach(all::addAll);
        all.addAll(waiting);
        heldBack.clear();
        waiting.clear();
        return all;
    }

    /** Drops the oldest turns while their calls have ended, so that a stuck queue does not grow without bound. */
    void dropEnded() {
        dropEnded(waiting);
        heldBack.values().forEach(Outbox::dropEnded);
        heldBack.values().removeIf(Queue::isEmpty);
    }

    static void dropEnded(Queue<Turn> turns) {
        while (!turns.isEmpty() && turns.element().open == 0) turns.remove();
    }

    /** False: the frame is full. */
    private boolean takeHeldBack(Load load, boolean isCrowded) {
        for (var shards = heldBack.entrySet().iterator(); shards.hasNext(); ) {
            var held = shards.next();
            if (isCrowded && held.getKey().unanswered > 0) continue;
            while (!held.getValue().isEmpty()) {
                if (!load.takeFrom(held.getValue())) return false;
            }
            shards.remove();
        }
        return true;
    }
}
