"""The services of the core (Cache, Watch, Placement, Access), and what the handlers of all services share."""
