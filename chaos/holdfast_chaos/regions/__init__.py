"""Two regions of which one is lost: a demonstration of the runbook, and a measurement of the mirror.

judge.py   the observations of one run, and the rules
relay.py   the process that delays the packets between the regions
region.py  the two hosts, and the cluster and worker on each
users.py   writers, devices, and the reader that measures the lag
run.py     the operator's steps
"""
