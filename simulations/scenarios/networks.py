"""Packet loss and partition scenarios with healthy hosts."""

from cluster.base.members import MemberState
from simulations import faults
from simulations.harness import ScenarioContext
from simulations.network import CUT, Link
from simulations.observations import AllSee, status_of, view_of

_LOSS_SECONDS = 60.0
_CUT_SECONDS = 15.0
_HEALED_SECONDS = 10.0
_GREY = Link(loss_ratio=0.4, delay_min_seconds=0.05, delay_max_seconds=0.4)
_APART = 1


def loss(stage: ScenarioContext) -> None:
    """10%, then 25% packet loss for a minute each, with duplication and reordering."""
    fleet = stage.settle()

    for percent in (10, 25):
        started_at = fleet.now
        fleet.network.change(loss_ratio=percent / 100, duplicate_ratio=0.02, overtaken_ratio=0.05)
        stage.traffic(_LOSS_SECONDS, prefix=f"loss_{percent}_percent_")
        stage.measure(
            **{
                f"loss_{percent}_percent_suspicions_total": stage.count_changes(
                    MemberState.SUSPECT, started_at
                ),
                f"loss_{percent}_percent_failed_total": stage.count_changes(
                    MemberState.FAILED, started_at
                ),
            }
        )
    fleet.network.change(loss_ratio=0.0, duplicate_ratio=0.0, overtaken_ratio=0.0)
    elapsed = stage.demand(
        "views converge", AllSee(fleet, fleet.nodes), within_seconds=_HEALED_SECONDS
    )

    stage.measure(all_see_all_seconds=elapsed)


def states(stage: ScenarioContext) -> None:
    """Measure the age of rack peers' 1 Hz state updates under 5% packet loss."""
    fleet = stage.settle()
    fleet.network.change(loss_ratio=0.05)
    ages: list[float] = []
    received = [node.received_bytes for node in fleet.nodes]
    seconds = 20

    for _ in range(seconds):
        fleet.run_for(1.0)
        for node in stage.pick(20, among=fleet.nodes):
            rack_peers = [
                member
                for member in view_of(fleet, node).members
                if member.rack == node.introduction.rack
            ]
            ages.extend(
                member.state_age_seconds
                for member in rack_peers
                if member.state_age_seconds is not None
            )
            missing = sum(member.state_age_seconds is None for member in rack_peers)
            stage.require(missing == 0, f"{node.name} has no state for {missing} rack peers")

    ages.sort()
    if ages:
        worst = ages[int(0.99 * (len(ages) - 1))]
        stage.require(worst <= 2.0, f"p99 state age is {worst:.2f} s, above 2 s")
        stage.measure(age_p50_seconds=ages[len(ages) // 2], age_p99_seconds=worst)
    now = [node.received_bytes for node in fleet.nodes]
    received_bytes = sum(now) - sum(received)
    stage.measure(received_bytes_per_node_per_second=received_bytes / seconds / stage.count)


def partition_heal(stage: ScenarioContext) -> None:
    """The cluster splits in half for 15 s, then heals."""
    fleet = stage.settle()
    started_at = fleet.now
    first_half = fleet.nodes[: stage.count // 2]
    second_half = fleet.nodes[stage.count // 2 :]

    faults.cut_off(fleet, second_half, side=_APART)
    fleet.run_for(_CUT_SECONDS)
    given_up = sum(
        node.knows_of(other.node_id) is MemberState.FAILED
        for side, beyond in ((first_half, second_half), (second_half, first_half))
        for node in side
        for other in beyond
    )
    stage.checkers.excuse(*fleet.nodes)
    fleet.network.heal()
    elapsed = stage.demand(
        "views converge", AllSee(fleet, fleet.nodes), within_seconds=_HEALED_SECONDS
    )
    fleet.run_for(1.0)
    stage.checkers.vouch(*fleet.nodes)
    healed = fleet.now
    fleet.run_for(8.0)

    stage.require(
        stage.count_changes(MemberState.FAILED, healed) == 0, "false failure after healing"
    )
    first, last, _ = stage.first_and_last(MemberState.FAILED, fleet.nodes, started_at)
    stage.measure(
        first_failed_seconds=first,
        last_failed_seconds=last,
        given_up_ratio=given_up / max(1, 2 * len(first_half) * len(second_half)),
        healed_seconds=elapsed,
    )


def one_way_loss(stage: ScenarioContext) -> None:
    """5% of nodes lose all inbound traffic, then all outbound traffic."""
    fleet = stage.settle()
    affected = stage.share(0.05)

    for label, sender, receiver in (("deaf", 0, _APART), ("mute", _APART, 0)):
        started_at = fleet.now
        stage.checkers.excuse(*affected)
        for node in affected:
            fleet.network.put(node.address, _APART)
        fleet.network.lead(sender, receiver, CUT)
        fleet.run_for(20.0)
        suspect, _, _ = stage.first_and_last(MemberState.SUSPECT, affected, started_at)
        failed, _, _ = stage.first_and_last(MemberState.FAILED, affected, started_at)
        fleet.network.heal()
        elapsed = stage.demand(
            f"membership converges after one-way loss ({label})",
            AllSee(fleet, fleet.nodes),
            within_seconds=_HEALED_SECONDS,
        )
        fleet.run_for(8.0)
        stage.checkers.vouch(*affected)
        stage.measure(
            **{
                f"{label}_first_suspect_seconds": suspect,
                f"{label}_first_failed_seconds": failed,
                f"{label}_healed_seconds": elapsed,
            }
        )


def grey_failure(stage: ScenarioContext) -> None:
    """The links of 10% of nodes drop 40% of packets and delay the rest."""
    fleet = stage.settle()
    grey = stage.share(0.1)
    started_at = fleet.now

    stage.checkers.excuse(*grey)
    for node in grey:
        fleet.network.put(node.address, _APART)
    for sender, receiver in ((0, _APART), (_APART, 0), (_APART, _APART)):
        fleet.network.lead(sender, receiver, _GREY)
    shown: list[MemberState | None] = []
    for _ in range(6):
        fleet.run_for(5.0)
        observer = stage.others(*grey)[0]
        shown.extend(status_of(fleet, observer, node) for node in grey)
    failed = stage.count_changes(MemberState.FAILED, started_at)
    stage.traffic(5.0)
    fleet.network.heal()
    elapsed = stage.demand(
        "views converge", AllSee(fleet, fleet.nodes), within_seconds=_HEALED_SECONDS
    )
    fleet.run_for(8.0)
    stage.checkers.vouch(*grey)

    stage.measure(
        shown_unwell_ratio=sum(status is not MemberState.ALIVE for status in shown) / len(shown),
        failed_total=failed,
        suspicions_total=stage.count_changes(MemberState.SUSPECT, started_at),
        healed_seconds=elapsed,
    )
