"""The process of a node: connects the core and the features, starts and stops them."""
