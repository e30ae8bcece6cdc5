"""Converts keys and values to the cells of rows."""
