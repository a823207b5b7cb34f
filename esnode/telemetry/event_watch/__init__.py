"""Collect and persist kernel log and GPU driver events. `EventWatch` is the entry point."""

from esnode.telemetry.event_watch.watch import AmbiguousGpu, EventWatch

__all__ = ["AmbiguousGpu", "EventWatch"]
