"""Programs for trying a cluster: a cluster on one machine, a benchmark and simulated devices."""
