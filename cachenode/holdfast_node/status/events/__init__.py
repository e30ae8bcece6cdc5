"""The cluster's history: its events, and the last hour of samples for its charts.

Each node keeps what it has seen in its own data directory, and nothing is replicated. So the record needs no
majority, and what the others saw of a node outlasts it. The node that is asked merges the lists.

    recorder.py    looks at the node once a second, and at the findings now and then
    plan_events.py describes a split, merge or move
    event_store.py the node's own events and runs, and their files
    event_list.py  sums repeated events up, and bounds the list
    samples.py     the ring for the charts
    merging.py     joins the lists of all nodes
    service.py     ListEvents and ListSamples
"""
