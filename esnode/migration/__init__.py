"""Cluster-wide job scheduling and job migration between nodes."""
