"""Computes a cluster's health findings and operation rates, for both nodes and the command line."""
