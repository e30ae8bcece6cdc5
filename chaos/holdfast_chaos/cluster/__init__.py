"""The cluster under test: real nodes as processes on loopback ports, and the network between them.

    links.py           what happens to bytes between two parties, for each direction
    proxies.py         the TCP proxies in front of the nodes
    delayed_stream.py  one direction of a connection through a proxy
    socket_owners.py   finds the process at the other end of a loopback connection
    layout.py          ports, directories and configuration files
    node_process.py    one node as a process
    worker_process.py  one worker as a process
    admin.py           calls of the public placement API
    holdfast_cli.py    calls of the command line
    wal_dump.py        the content of a node's WAL
    control_client.py  commands to a node on a disk that the harness controls (`holdfast_chaos.node`)
    cluster.py         all of them together
    host_network.py    network namespaces and a firewall, in place of loopback ports and proxies
    host_cluster.py    a cluster on such hosts, with TLS
    releases.py        the versions and their commits; the program of one of them

This package does not import the server: nodes are started by the name of their module.
"""
