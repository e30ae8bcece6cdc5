"""Runs generated programs through write-behind and as plain SQL, and compares the tables.

Only `stage.py` and `player.py` use the product. A seed fixes the schema and the program, but not the timing.
"""
