"""The records of jobs, and why one does not run. Workers, nodes and the command line read it."""
