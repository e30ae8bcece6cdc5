"""What clients do during a run: they send the generator's requests through the SDK, and record them.

recorder.py         the record and its clock
sdk_calls.py        maps requests to SDK calls
client.py           one client: sends requests and records their outcomes
client_pool.py      all clients of a run, their rate, and the final reads
watchers.py         watches, and the changes that they are compared with
unary_calls.py      sends a client's operations as unary calls
cache_users.py      services that cache the rows of a simulated database
device_writers.py   clients whose writes of a device race with its deletes
fleet_users.py      devices that sync their documents, and their operators
timed_users.py      clients that read keys around their expiry, and hold locks
label_operator.py   sets and reads labels of a node
replica_monitor.py  the state of replicas: leaders, digests, log entries
tasks.py            the clock and the tasks of runs that keep no record
"""
