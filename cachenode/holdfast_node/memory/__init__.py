"""Keeps a node below its memory limit. monitoring/memory.py finds the limit."""
