"""Loses one of two regions, to demonstrate the failover runbook and to measure the mirror.

judge.py   the observations of one run, and the rules
relay.py   the process that delays the packets between the regions
region.py  the two hosts, and the cluster and worker on each
users.py   writers, devices, and the reader that measures the lag
books.py   the write-behind jobs that move between the regions
run.py     the operator's steps
"""
