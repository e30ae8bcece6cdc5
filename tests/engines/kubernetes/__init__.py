"""Runs the Helm chart and the plain manifests against a real control plane: `make test-deploy ENGINE=kubernetes`."""
