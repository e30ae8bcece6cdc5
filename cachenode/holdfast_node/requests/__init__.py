"""The path that every request takes through a node, independent of any transport.

A port builds a `Call` (call.py) for a caller (caller.py). Its operations pass the limits of the node
(admission.py) and reach the executor (executor.py) in batches. The gateway (gateway.py) retries the
operations of unary calls, collects them (arrivals.py), and sends them to other nodes when needed
(peer_links.py). answers.py queues the results, and responses.py encodes them.
"""
