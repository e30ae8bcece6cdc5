"""An HTTP service for the settings of devices, over PostgreSQL. `make example` runs it."""
