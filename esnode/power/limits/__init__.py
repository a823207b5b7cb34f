"""Splits a node's cap into device power limits and checks that they hold. No I/O."""
