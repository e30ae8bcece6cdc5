"""The SQL for each kind of database, and the inspection of its schemas."""
