"""One run of the whole job, from a table to a restored fleet: `make bench SUITE=job`."""
