"""Checks the currents that a rack's PDUs measure against the wiring that the site states. No I/O.

A *gauge* is one measured line or bank of a PDU.

- `gauges` matches the gossiped currents to the stated circuits and their ratings.
- `expected` bounds the currents by the stated cords, and `mismatch` raises the alert.
- `nameplate` compares the stated ratings and phases with a PDU's own.
- `overload` turns a current above its rating into an input of emergency throttling.
"""
