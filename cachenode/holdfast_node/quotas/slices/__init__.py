"""The limits on the bytes and keys of a namespace: each shard has a slice of them.

A slice is a part of the shard's replicated policy, and applying an entry enforces it like a budget. So it
outlasts leaders, restarts and the placement group. A split divides it and a merge adds it up
(cache/handover.py). The only shard of a namespace has the whole limit and never asks.

1. A write does not fit the slice. The shard's leader lets it wait, and reports what it wants (holder.py).
2. The placement leader computes new slices (division.py). It orders other shards to give up room, and hands
   that on only after they have reported it (ledger.py).
3. If the namespace has no room, the order says so. The shard then evicts or refuses without waiting, and its
   regular reports keep asking.
"""
