"""The deterministic cache state machine, which turns log entries into results. Start at state.py."""
