"""Builds the cluster status document. No I/O."""
