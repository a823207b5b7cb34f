"""Fuzzers for the cluster's parsers and its gossip protocol."""
