"""Sends operations to the cluster: sessions, routing, retries and streams.

How an operation gets from the call to its outcome:

1. `session.py` numbers it and asks `router.py` for a node: the shard's leader for writes and
   linearizable reads, any replica for other reads.
2. `streams/frames.py` packs it into a frame with the other operations for that node.
3. If the attempt fails, `retry.py` decides whether and where to try again. `retry_queue.py` holds the
   operation until then, and keeps writes to one key in order.
4. If a node stops answering, `liveness.py` notices. Reads that another replica can serve are then sent there
   too (hedged reads); if the node answers no ping, its connection is given up.
5. The caller receives a result, or an error: *refused* if no attempt can have had an effect, otherwise
   *unknown*.

Each answer adds to the session token (`holdfast/token.py`). A read at level SESSION carries the token, and
only a replica that has applied everything in it may answer.

`session.py` also handles the events of the streams in `streams/`. `map_refresh.py` fetches the shard map.
"""
