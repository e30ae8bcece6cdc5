"""Destroys a majority under load, recovers the cluster as an operator would, and checks what clients saw.

    judge.py  the observations of one run, the rules, and the summary of many runs
    users.py  the clients that run through the failure and the recovery
    run.py    the faults of one seed, and the operator

The checkers of other runs do not apply, because a recovery may lose acknowledged writes.
"""
