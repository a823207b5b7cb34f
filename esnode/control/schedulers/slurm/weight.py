"""Publishes power headroom as an increment of the node's weight. Slurm prefers low weights.

*Headroom* says how much of the rack's power budget is spare. A node with little headroom gets a
higher weight, so that Slurm places jobs elsewhere first. The *base* is the weight that the site has
configured.
"""

from pathlib import Path

from msgspec import Struct

from esnode.base.state_file import StateFile
from esnode.control.schedulers.model import Headroom, SchedulerError
from esnode.control.schedulers.slurm.client import SlurmClient
from esnode.control.schedulers.slurm.records import NodeRecord

_INCREMENTS = {None: 0, Headroom.HIGH: 0, Headroom.LOW: 1, Headroom.NONE: 2}
"""Small, so that the site's own order of node types still comes first."""


class _Record(Struct, frozen=True):
    base: int = 0
    written: tuple[int, ...] = ()
    """Weights that esnode may have set. Any other is the site's, and becomes the base."""


class NodeWeight:
    """Remembers the site's weight across restarts."""

    def __init__(self, client: SlurmClient, path: Path) -> None:
        self._client = client
        self._file = StateFile(path, _Record)
        self._record: _Record | None = None

    async def observe(self, node: NodeRecord) -> None:
        """Take note of the node's current weight."""
        record = self._record or await self._file.load()
        is_ours = node.weight in record.written
        self._record = _Record(record.base, (node.weight,)) if is_ours else _Record(node.weight)
        await self._file.save(self._record)

    def wanted(self, headroom: Headroom | None) -> int:
        """Return the weight for a headroom."""
        assert self._record is not None
        return self._record.base + _INCREMENTS[headroom]

    async def set(self, node: NodeRecord, headroom: Headroom | None) -> None:
        """Persist the change, then make it."""
        base = self.wanted(None)
        weight = self.wanted(headroom)
        self._record = _Record(base, (node.weight, weight))
        # An unrecorded increment would become the base after a restart. The base needs no record.
        if not await self._file.save(self._record) and weight != base:
            raise SchedulerError(self._file.error)
        await self._client.update(NodeName=node.name, Weight=weight)
