"""Changes to the roster."""

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.member_identity import MemberIdentity
from cluster.identity.chains import NodeIdentity
from cluster.identity.operator_records import SignedRecord
from cluster.membership.records import MembershipRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class RosterDelta:
    """The result of merging membership records."""

    introduced: tuple[MemberIdentity, ...] = ()
    excluded: tuple[tuple[NodeId, str], ...] = ()
    readmitted: tuple[MemberIdentity, ...] = ()
    membership_records: tuple[MembershipRecord, ...] = ()
    """New records to persist."""
    records: tuple[SignedRecord, ...] = ()
    """New valid operator records to relay and apply."""
    alarms: tuple[str, ...] = ()

    def joined(self, other: RosterDelta) -> RosterDelta:
        """Return these changes followed by `other`."""
        return RosterDelta(
            introduced=(*self.introduced, *other.introduced),
            excluded=(*self.excluded, *other.excluded),
            readmitted=(*self.readmitted, *other.readmitted),
            membership_records=(*self.membership_records, *other.membership_records),
            records=(*self.records, *other.records),
            alarms=(*self.alarms, *other.alarms),
        )


EMPTY_DELTA = RosterDelta()


def to_member_identity(identity: NodeIdentity) -> MemberIdentity:
    """Convert a certificate identity to a gossip identity."""
    return MemberIdentity(
        node_id=identity.node_id,
        public_key=identity.public_key,
        name=identity.name,
        rack=identity.rack,
    )
