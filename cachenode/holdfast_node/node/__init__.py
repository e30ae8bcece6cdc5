"""The layer below a node's services: its replicas, its part in placement, and routing."""
