"""What nodes do for rollouts: check and store them, and read and write their devices. A worker leads."""
