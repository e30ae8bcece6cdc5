"""The node's part of rollouts: validating and storing them, and reading and writing devices.

A worker drives each rollout.
"""
