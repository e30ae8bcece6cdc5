"""Applies the access table to calls: who is calling, and what each method and operation needs."""
