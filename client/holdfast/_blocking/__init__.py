"""How a blocking client runs its calls: on an event loop in the background, or in the caller's thread."""
