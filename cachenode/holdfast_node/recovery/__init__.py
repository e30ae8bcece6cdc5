"""Recovery after the permanent loss of a majority; see docs/internals/recovery.md.

coordinator.py   on the node that was asked: takes all survivors through the steps
outcome.py       decides from their surveys which groups stay, and where the other keys come from
new_cluster.py   the first state of the new placement group
survivor.py      the steps on one node
"""
