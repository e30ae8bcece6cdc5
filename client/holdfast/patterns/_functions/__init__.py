"""Tells the functions of `@cached` apart, within a process and between programs."""
