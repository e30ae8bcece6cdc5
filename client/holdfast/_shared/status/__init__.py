"""The problems of a cluster, and its rates. Nodes and the command line both compute them here."""
