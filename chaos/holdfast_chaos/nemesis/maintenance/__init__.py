"""Planned work of an operator, which no caller should notice. It takes as long as its steps do."""
