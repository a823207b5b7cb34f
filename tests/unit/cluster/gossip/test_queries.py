"""Quick lookups in the member list give the same answers as a scan of all members."""

from cluster.base.members import MemberState
from simulations import faults
from simulations.fleet import Fleet
from simulations.observations import view_of


def test_partial_queries_match_the_full_view() -> None:
    fleet = Fleet(12, rack_size=4)
    fleet.start_all()
    fleet.run_for(3.0)
    faults.crash(fleet.nodes[3], is_host_up=True)
    fleet.run_for(5.0)
    node = fleet.nodes[0]
    whole = view_of(fleet, node)
    outlook, now = node.gossip.queries, fleet.local(node)

    peers, standing = outlook.rack_peers(now), outlook.local_status(now)

    assert peers == tuple(one for one in whole.members if one.rack == node.introduction.rack)
    assert MemberState.FAILED in {one.status for one in whole.members}
    assert standing.digest == whole.digest
    assert standing.is_speaker == whole.is_speaker
    assert outlook.steady_seconds(now) == min(one.status_age_seconds for one in whole.members)
    assert outlook.racks(now) == whole.racks
