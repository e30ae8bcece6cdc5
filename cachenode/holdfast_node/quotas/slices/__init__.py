"""Enforces a namespace's limits on bytes and keys by giving each shard a slice of them.

A slice is part of the shard's replicated policy, and applying an entry enforces it like a budget. It
therefore outlasts leaders, restarts and the placement group. A split divides a slice, and a merge adds slices
up (cache/handover.py). The only shard of a namespace has the whole limit and never asks for more.

When a write does not fit the slice, the shard's leader makes it wait and reports what it wants (holder.py).
The placement leader then computes new slices (division.py). It orders other shards to give up capacity, and
passes that on only after they have confirmed (ledger.py). If the namespace is full, the order says so. The
shard then evicts or refuses without waiting, and its regular reports keep asking.
"""
