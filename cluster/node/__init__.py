"""Runs one cluster member: connects the membership core to sockets, timers and disk."""
