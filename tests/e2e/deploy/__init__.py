"""Packages, playbook, manifests and monitoring against the real programs."""
