"""Whose a table is, and whether its rows or the keys are newer."""
