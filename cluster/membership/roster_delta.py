"""Changes to the roster."""

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.members import Introduction
from cluster.identity.chains import NodeIdentity
from cluster.identity.operator_records import SignedRecord
from cluster.membership.records import Paper


@dataclass(frozen=True, slots=True, kw_only=True)
class Learned:
    """The result of merging membership records."""

    introduced: tuple[Introduction, ...] = ()
    excluded: tuple[tuple[NodeId, str], ...] = ()
    readmitted: tuple[Introduction, ...] = ()
    papers: tuple[Paper, ...] = ()
    """New records to persist."""
    records: tuple[SignedRecord, ...] = ()
    """New valid operator records to relay and apply."""
    alarms: tuple[str, ...] = ()

    def joined(self, other: "Learned") -> "Learned":
        """Return these changes followed by `other`."""
        return Learned(
            introduced=(*self.introduced, *other.introduced),
            excluded=(*self.excluded, *other.excluded),
            readmitted=(*self.readmitted, *other.readmitted),
            papers=(*self.papers, *other.papers),
            records=(*self.records, *other.records),
            alarms=(*self.alarms, *other.alarms),
        )


NOTHING = Learned()


def introduce(identity: NodeIdentity) -> Introduction:
    """Convert a certificate identity to a gossip identity."""
    return Introduction(
        node_id=identity.node_id,
        public_key=identity.public_key,
        name=identity.name,
        rack=identity.rack,
    )
