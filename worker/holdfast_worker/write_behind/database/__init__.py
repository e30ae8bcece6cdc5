"""The SQL of each database, and what its schemas show."""
