"""The nemeses, which each inject a fault, prove that it had an effect, and heal it.

fault_runner.py       executes the schedule, fault by fault
fault_context.py      what one fault may use: the cluster, its random choices, its time, its proofs
registry.py           all nemeses by name, and what each needs
kills.py pauses.py partitions.py connections.py client_crash.py compaction.py   faults as their names say
disks.py              disks and clocks: slow, hung, full, failing, lost, loss of power, failpoints
damage.py             changed bytes on a stopped node's disk, or a lost disk
freeze.py             stops all nodes at one moment, to compare what they reported with their disks
admin_actions.py      leader transfers, splits, merges, moves and drains as faults
interrupted_moves.py  moves during which a node ends or is cut off
returning_leader.py   a paused leader that leads again, and then hands its shard over
late_messages.py      messages that arrive after they have become obsolete
maintenance/          upgrades, new certificates and new addresses
"""
