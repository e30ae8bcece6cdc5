"""The typed admin client behind the command line, the worker, the harness and `holdfast.admin`.

`methods.Admin` lists the calls. `connection.Connection` sends them to endpoints and needs no session, so it
works on a broken cluster. It uses `links` to reach nodes, and `identity` to stay in one cluster.
`clients.admin_of` sends the calls over the session of a `Client` instead.
"""
