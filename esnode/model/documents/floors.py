"""The floor in the power document."""

from typing import TypedDict


class FloorParts(TypedDict):
    """The floor that the node needs: these loads, plus the losses of its supplies."""

    floor_watts: int
    gpus_watts: int
    """At their lowest limits, or at their idle draw if that is higher."""
    cpus_watts: int
    """Of the CPUs that have a power limit."""
    reserve_watts: int
    reserve_source: str
    """`configured`, `metered`, or a default: `server`, `workstation`, or `kept` for workstation
    cards with a server's default."""
