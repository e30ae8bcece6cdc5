"""One replica of a shard: the reads, writes, watches and leader tasks around its state machine."""
