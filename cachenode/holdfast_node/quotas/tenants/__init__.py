"""How namespaces share a node: fair sharing, and the limits on operations, bytes and watches.

tenants.py has a `Tenant` for each namespace. Its requests wait in a queue (queue.py) while it has a rate
limit (rates.py) or another namespace is active. The queue slows down while other namespaces have light
traffic. watches.py counts a tenant's watches. See docs/internals/request-path.md.
"""
