"""The Cluster and Tracing services, which report on the whole cluster, and replica comparison."""
