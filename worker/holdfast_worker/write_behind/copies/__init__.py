"""Decides which job owns a table, and whether its rows or the keys are newer."""
