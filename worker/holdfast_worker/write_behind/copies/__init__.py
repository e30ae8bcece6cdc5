"""Decides which job owns a table, and whether the table's rows or the cached keys are newer."""
