"""Turns values into bytes and back, and arguments into keys."""
