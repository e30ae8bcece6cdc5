"""Runs the chart and the manifests against a real control plane: `make test-deploy ENGINE=kubernetes`."""
