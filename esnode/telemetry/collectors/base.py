"""Collector interfaces. Calls block; `esnode.telemetry.scheduler` runs them in worker threads.

A collector reports partial failures in its reading's `absent` and raises `CollectFailed` only if
nothing could be read. It keeps no history; `esnode.telemetry.derive` computes rates.
"""

from collections.abc import Mapping
from typing import Protocol

from cluster.base.structs import dataclass


class CollectFailed(Exception):
    """A collector could not read anything. The message is shown to operators."""


class CollectUnavailable(CollectFailed):
    """The required tool, driver or device is not present on this host.

    Logged once and shown in the capability map, but not counted as an error. The read is retried
    because a driver may be loaded later.
    """


class Collector[Part](Protocol):
    """A collector with a single blocking read."""

    @property
    def name(self) -> str:
        """The `collector` label in `esnode_agent_collector_*`, such as ``cpu``."""
        ...

    def read(self) -> Part:
        """Return a reading; raise `CollectFailed` if nothing can be read."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Discovery[Part, Target]:
    """A fan-out collector's discovery result: a shared reading and the targets to read."""

    part: Part
    targets: Mapping[str, Target]
    """Arguments for `read`, keyed by mount point, GPU UUID or URL."""


class FanOutCollector[Part, Target](Protocol):
    """A collector with one worker per target, so that a hung target cannot block the others."""

    @property
    def name(self) -> str:
        """The collector name, such as ``filesystem``, ``gpu`` or ``app``."""
        ...

    def discover(self) -> Discovery[object, Target]:
        """List the targets. Called at each interval, in the collector's own worker.

        Raises:
            CollectFailed: the targets cannot be listed; those known are still read.
        """
        ...

    def read(self, target: Target) -> Part:
        """Read one target in its own worker; raise `CollectFailed` if nothing can be read."""
        ...
