"""Builds what one agent knows about its cluster, as input for tests of the cluster status."""

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.base.members import MemberState
from cluster.gossip.messages import NEVER, Address, Version
from cluster.gossip.view import GossipView, MemberView
from cluster.membership.peer import PeerView
from cluster.status.model import NodeState
from esnode.base.steps import at_once
from esnode.federation.status.document import (
    ClusterSnapshot,
    ReportedNodeState,
    cluster_steps,
    rack_steps,
)
from esnode.federation.status.warnings import ClusterFaults
from tests.support.builders.identities import NOW, Lab

LAB = Lab()
OWN = LAB.join(LAB.invite(), "n1").identity
R01, R02 = RackId("r01"), RackId("r02")
STATE = NodeState(
    agent_version="0.13.0",
    power_draw_watts=800.0,
    power_draw_source="dcmi",
    power_draw_age_seconds=1.0,
    gpu_count=8,
    gpu_healthy_count=8,
    gpu_busy_count=3,
)


def node_id(number: int) -> NodeId:
    return NodeId(bytes([number]) * 16)


def member(number: int, status: MemberState = MemberState.ALIVE, rack: RackId = R01) -> MemberView:
    return MemberView(
        node_id=node_id(number),
        name=NodeName(f"n{number}"),
        rack=rack,
        address=Address(f"10.0.0.{number}:7947"),
        version=Version(epoch=2, sequence=1),
        status=status,
        status_age_seconds=4.0,
        contact_age_seconds=0.25,
        accusers=(OWN.node_id,) if status is MemberState.SUSPECT else (),
        flaps_ratio=0.0,
        is_quarantined=False,
        round_trip_seconds=0.0004,
        state=None,
        state_age_seconds=None,
        state_version=NEVER,
    )


def known(
    *members: MemberView, reported: dict[int, ReportedNodeState] | None = None, **faults: object
) -> ClusterSnapshot:
    gossip = GossipView(
        node_id=OWN.node_id,
        version=Version(epoch=3, sequence=1),
        members=members,
        racks={},
        digest=0xABCDEF,
        health_score=0,
        is_speaker=True,
        is_isolated=False,
        is_leaving=False,
        is_contested=False,
        checks_total=0,
        views_equal_total=0,
        views_different_total=0,
    )
    view = PeerView(
        gossip=gossip,
        identities={OWN.node_id: OWN},
        withdrawn={},
        shared_names={},
        waiting=(),
        forgotten=frozenset(),
        alarms=(),
        operator_records_count=0,
        operator_records_waiting_count=0,
    )
    return ClusterSnapshot(
        view=view,
        own=OWN,
        cluster_name="lab",
        address="10.0.0.1:7947",
        observed_address=None,
        own_state=STATE,
        reported={node_id(number): one for number, one in (reported or {}).items()},
        summaries={},
        faults=ClusterFaults(shared_names={}, now_unix_seconds=float(NOW)),
        now_unix_seconds=float(NOW),
    )


def codes(document: dict[str, object]) -> list[str]:
    warnings = document["warnings"]
    assert isinstance(warnings, list)
    return [one["code"] for one in warnings]


def texts(document: dict[str, object]) -> list[str]:
    warnings = document["warnings"]
    assert isinstance(warnings, list)
    return [one["text"] for one in warnings]


def describe_cluster(known, views=None):
    """Return the cluster's status document, without the pauses that the agent makes."""
    return at_once(cluster_steps(known, views))


def describe_one_rack(known, rack):
    """Like `describe_cluster`, for one rack; None if the rack is unknown."""
    return at_once(rack_steps(known, rack))
