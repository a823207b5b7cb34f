"""What an agent has learned from its meters, and cannot learn again while they are lost.

Field names are stored.
"""

import math

import msgspec

from cluster.power.meter import MeterReport, MeterState
from cluster.status.model import NodeState
from esnode.power.currents.overload import StoredOverload
from esnode.power.measure.external_meters.history import StoredLoad
from esnode.power.measure.external_meters.rack_total import RackNode


class StoredReader(msgspec.Struct, kw_only=True):
    """A peer with rack meters. Gossip tells a new agent nothing about a dead node's meters."""

    node_id: bytes
    name: str
    fingerprints: dict[str, int]
    """By the meter's ID."""

    @classmethod
    def of(cls, node_id: bytes, node: RackNode) -> StoredReader:
        """Describe a peer by its last report."""
        fingerprints = {report.id: report.fingerprint for report in node.state.meters}
        return cls(node_id=bytes(node_id), name=node.name, fingerprints=fingerprints)

    def silent_node(self) -> RackNode:
        """Return the peer as an agent sees it that has outlived it."""
        reports = tuple(
            MeterReport(
                id=meter_id,
                fingerprint=fingerprint,
                state=MeterState.NO_READER,
                watts=None,
                age_seconds=0.0,
                max_age_seconds=0.0,
            )
            for meter_id, fingerprint in self.fingerprints.items()
        )
        state = NodeState(agent_version="", meters=reports)
        return RackNode(name=self.name, state=state, age_seconds=math.inf)


class MeterMemory(msgspec.Struct, kw_only=True):
    """The findings that keep a rack throttled after its meters have failed."""

    loads: dict[str, StoredLoad] = {}
    """By the ID of the metered domain."""
    overloads: list[StoredOverload] = []
    readers: list[StoredReader] = []
