"""The services Cluster and Tracing: the whole cluster as one node sees it. Also compares replicas."""
