"""Work on a whole fleet of devices, beside PostgreSQL: `make bench SUITE=fleet`."""
