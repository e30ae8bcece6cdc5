"""How namespaces share a node: fair sharing, and the limits on operations, bytes and watches.

tenants.py has a `Tenant` for each namespace. Its requests wait in a queue (queue.py) while it has a limit on
a rate (rates.py) or another namespace is active. It gives way to light traffic.
watches.py counts its watches. See docs/internals/request-path.md.
"""
