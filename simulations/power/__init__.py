"""Fault simulation of the real rack power ledger, with an independent invariant checker."""
