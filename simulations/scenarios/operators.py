"""Admission and revocation scenarios."""

from collections.abc import Iterable, Iterator, Sequence

from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.gossip.envelope import DropReason
from cluster.gossip.messages import Version
from cluster.identity.operator_records import NodeApproved, NodeRevoked
from simulations import faults
from simulations.forgery import datagram, member_record
from simulations.harness import ScenarioContext
from simulations.node import Node
from simulations.observations import HERE, AllSee, status_of

_AGREE_SECONDS = 40.0
"""Nodes synchronize membership records every 10 to 30 s."""
_CUT_SECONDS = 2.0
_KNOCKING_SECONDS = 8.0
_INSISTED_COUNT = 50
_INSIST_SECONDS = 0.1


def revocation(stage: ScenarioContext) -> None:
    """A revoked key stays in use, with 10% packet loss and one node partitioned."""
    fleet = stage.settle()
    bad, lone = stage.pick(2)
    others = stage.others(bad, lone)
    fleet.network.change(loss_ratio=0.1)
    stage.checkers.excuse(bad, lone)
    faults.cut_off(fleet, [lone])

    fleet.order(others[0], NodeRevoked(node_id=bad.node_id))
    elapsed_seconds = stage.demand(
        "peers apply the revocation", _Shows(others, bad, MemberState.REMOVED), within_seconds=1.0
    )
    stage.demand("the revoked node exits", lambda: bad.withdrawn is not None, within_seconds=4.0)
    _use_revoked_key(stage, bad, others)
    knows_of_removal = lone.knows_of(bad.node_id) is MemberState.REMOVED
    stage.require(not knows_of_removal, "the revocation crossed a partition")
    fleet.network.heal()
    back = stage.demand(
        "the reconnected node applies the revocation",
        _Shows([lone], bad, MemberState.REMOVED),
        within_seconds=10.0,
    )
    fleet.network.change(loss_ratio=0.0)
    fleet.run_for(5.0)

    stage.measure(
        all_ignore_it_seconds=elapsed_seconds,
        who_was_away_knows_seconds=back,
        refused_total=sum(node.effect_log.rejected[DropReason.EXCLUDED] for node in others),
    )


def _use_revoked_key(context: ScenarioContext, bad: Node, others: Sequence[Node]) -> None:
    """Keep sending member records signed with the revoked key."""
    for number in range(_INSISTED_COUNT):
        record = member_record(bad, Version(epoch=bad.epoch + 1, sequence=number))
        data = datagram([record], bad.node_id, signer=bad.signer, version=record.version)
        context.fleet.inject(context.chance.choice(others), data, source=bad.address)
        context.fleet.run_for(_INSIST_SECONDS)
    shown = sum(status_of(context.fleet, node, bad) in HERE for node in others)
    context.require(shown == 0, f"{shown} nodes list the revoked node as active")


def invites(stage: ScenarioContext) -> None:
    """Nodes join with an overused invite, an expired invite and one that needs approval."""
    fleet = stage.build()
    authority = fleet.office
    assert authority is not None
    members = fleet.nodes[:-4]
    first_rival, second_rival, late, asking = fleet.nodes[-4:]
    fleet.begin_old(members)
    fleet.run_for(4.0)
    rack = asking.introduction.rack

    competitors = _compete(stage, members, first_rival, second_rival)
    loser = competitors.loser
    ended = authority.invite(rack, until_unix_seconds=fleet.now_unix_seconds - 1)
    waiting = authority.invite(rack, needs_approval=True)
    for node, invite in ((late, ended), (asking, waiting)):
        fleet.enrol(node, invite)
        stage.checkers.bar(node)
        fleet.start(node, members[:3])
    fleet.run_for(_KNOCKING_SECONDS)
    shown = sum(status_of(fleet, peer, loser) in HERE for peer in members)
    stage.require(shown == 0, f"the flagged node is shown by {shown} members")
    for node in (late, asking):
        stage.require(bool(node.effect_log.refusals), f"{node.name} received no rejection reason")

    took: dict[str, float | None] = {}
    for word, node, outside in (("waiting", asking, (late, loser)), ("flagged", loser, (late,))):
        stage.checkers.unbar(node)
        fleet.order(
            members[-1],
            NodeApproved(node_id=node.node_id, invite_serial=node.identity.rights.serial),
        )
        took[word] = stage.demand(
            f"all members see the {word} node after approval",
            AllSee(
                fleet, [node], [other for other in fleet.nodes if other not in (node, *outside)]
            ),
            within_seconds=_AGREE_SECONDS,
        )
    stage.checkers.vouch(loser)
    insiders = stage.others(late)
    stage.demand("views converge", AllSee(fleet, insiders), within_seconds=_AGREE_SECONDS)
    agreed = _Agree(insiders, insiders)
    stage.demand("all rosters agree", agreed, within_seconds=_AGREE_SECONDS)
    stage.demand("all alarms clear", lambda: not any(_alarms(insiders)), within_seconds=5.0)

    stage.measure(
        one_of_two_seconds=competitors.took_seconds,
        flagged_shown_by_total=shown,
        approved_waiting_seconds=took["waiting"],
        approved_flagged_seconds=took["flagged"],
        refusals_total=sum(len(node.effect_log.refusals) for node in fleet.nodes),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _Rivals:
    """The result of two nodes racing for a single-use invite."""

    loser: Node
    took_seconds: float | None


def _compete(
    context: ScenarioContext, members: Sequence[Node], first: Node, second: Node
) -> _Rivals:
    """Join two nodes with one single-use invite, on opposite sides of a partition."""
    fleet = context.fleet
    half = len(members) // 2
    assert fleet.office is not None
    invite = fleet.office.invite(first.introduction.rack, uses=1)
    faults.cut_off(fleet, (*members[half:], second))
    for node, rack_peers in ((first, members[:half]), (second, members[half:])):
        fleet.enrol(node, invite)
        fleet.start(node, rack_peers[:3])
    fleet.run_for(_CUT_SECONDS)
    for node, rack_peers in ((first, members[:half]), (second, members[half:])):
        let_in = any(peer.peer.roster.identity_of(node.node_id) for peer in rack_peers)
        context.require(let_in, f"{node.name} was not admitted on its side of the partition")

    fleet.network.heal()
    insiders = (*members, first, second)
    outcomes = {
        loser: _Agree(insiders, [node for node in insiders if node is not loser])
        for loser in (second, first)
    }
    elapsed = context.demand(
        "all rosters admit the same one of the two nodes",
        lambda: any(agree() for agree in outcomes.values()),
        within_seconds=_AGREE_SECONDS,
    )
    loser = next((loser for loser, agree in outcomes.items() if agree()), second)
    context.checkers.excuse(loser)  # members now ignore it, so they look failed to it
    context.demand(
        f"all nodes report {loser.name} for exceeding the invite's use limit",
        lambda: all(loser.name in line for line in _alarms(insiders)),
        within_seconds=_AGREE_SECONDS,
    )
    return _Rivals(loser=loser, took_seconds=elapsed)


class _Shows:
    """Predicate: all observers report this status for the subject."""

    def __init__(self, observers: list[Node], subject: Node, status: MemberState) -> None:
        self._observers = observers
        self._subject = subject.node_id
        self._status = status

    def __call__(self) -> bool:
        return all(node.knows_of(self._subject) is self._status for node in self._observers)


class _Agree:
    """Predicate: every observer's roster contains exactly these members."""

    def __init__(self, observers: Iterable[Node], members: Iterable[Node]) -> None:
        self._observers = tuple(observers)
        self._members = {node.node_id: None for node in members}

    def __call__(self) -> bool:
        return all(
            node.peer.roster.identities().keys() == self._members.keys() for node in self._observers
        )


def _alarms(nodes: Iterable[Node]) -> Iterator[str]:
    """Yield each node's active alarms as one line, empty if there are none."""
    for node in nodes:
        yield "; ".join(node.peer.roster.active_alarms())
