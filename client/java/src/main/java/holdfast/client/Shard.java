package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.Types;
import java.util.List;

/** What the client knows of one shard. The object lasts as long as its group is in the map. */
final class Shard {
    /** 0 for the stand-in of keys whose shard is not known. */
    final long group;

    final ByteString start;
    /** Empty: no bound. */
    final ByteString end;

    List<Types.Replica> replicas = List.of();
    /** 0: not known. */
    int leader;
    /** How many of its operations are on a stream without a result. */
    int unanswered;

    boolean hasClock;
    /** The group's time minus {@link Clock#nowMs}. */
    long clockAheadMs;

    Shard(long group, ByteString start, ByteString end) {
        this.group = group;
        this.start = start;
        this.end = end;
    }

    boolean isKnown() {
        return group != 0;
    }
}
