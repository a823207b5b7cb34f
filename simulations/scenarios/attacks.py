"""Forgery, replay and cloning scenarios. Honest nodes must be unaffected."""

from collections.abc import Callable

from cluster.base.members import MemberState
from cluster.gossip.envelope import DropReason
from cluster.gossip.messages import Address, Application, Statement, StatementKind, Version
from simulations import faults
from simulations.forgery import claim, datagram, forged, member_record
from simulations.harness import ScenarioContext
from simulations.node import Node
from simulations.observations import AllSee, status_of, view_of

_EVERY_SECONDS = 0.1
_ATTACK_SECONDS = 20.0
_RECORDED_MAX = 20_000
_EPOCHS_MAX = 20
"""Clones refute each other with ever higher epochs, but must back off."""
_HIGH = Version(epoch=2**63, sequence=2**63)


def forger(stage: ScenarioContext) -> None:
    """A member forges records, inflates versions and reports healthy nodes as failed."""
    fleet = stage.settle()
    liar = stage.pick(1)[0]
    others = stage.others(liar)
    started_at = fleet.now
    stage.checkers.excuse(liar)

    def lie() -> None:
        victim, target = stage.chance.sample(others, 2)
        numbers = stage.chance.randrange(1000, 10**6)
        lies: list[Statement] = [
            forged(member_record(victim, _HIGH, signer=liar.signer), victim.node_id),
            forged(claim(liar, target, _HIGH), victim.node_id),
            claim(liar, victim, _HIGH, StatementKind.FAILED, numbers),
            claim(liar, victim, _current(stage, liar, victim), StatementKind.FAILED, numbers + 1),
        ]
        fleet.inject(target, datagram(lies, liar.node_id), source=liar.address)

    _repeat(stage, lie)
    fleet.run_for(8.0)
    elapsed = stage.demand("views converge", AllSee(fleet, others), within_seconds=5.0)

    failed = stage.count_changes(MemberState.FAILED, started_at)
    stage.require(failed == 0, f"forgeries caused {failed} false failures")
    stage.measure(
        failed_total=failed,
        suspicions_total=stage.count_changes(MemberState.SUSPECT, started_at),
        false_signatures_total=sum(
            node.effect_log.rejected[DropReason.SIGNATURE] for node in others
        ),
        dropped_unread_total=sum(node.effect_log.rejected[DropReason.BUDGET] for node in others),
        all_see_all_seconds=elapsed,
    )


def replayer(stage: ScenarioContext) -> None:
    """An attacker replays recorded datagrams, including to a restarted node."""
    fleet = stage.settle()
    started_at = fleet.now
    recorded: list[tuple[Address, Address, bytes]] = []

    def record(node: Node, to: Address, data: bytes) -> None:
        if len(recorded) < _RECORDED_MAX:
            recorded.append((node.address, to, data))

    def replay_some() -> None:
        for _ in range(20):
            source, to, data = stage.chance.choice(recorded)
            fleet.inject(fleet.by_address[to], data, source=source)

    fleet.hooks.sent.append(record)
    sender, receiver = stage.pick(2)
    messages_sent = [f"cap {number}".encode() for number in range(5)]
    opening = b"hello"
    # The first message may be dropped until the receiver has had a reply from the sender.
    for payload in (opening, *messages_sent):
        message = Application(channel=1, priority=0, payload=payload)
        fleet.ask(
            sender,
            lambda core, now, message=message: core.send_application(  # type: ignore[misc]  # bound early
                receiver.node_id, message, now
            ),
        )
        fleet.run_for(1.0)
    _repeat(stage, replay_some)
    stage.checkers.excuse(receiver)
    faults.restart(fleet, receiver)
    _repeat(stage, replay_some)
    stage.checkers.vouch(receiver)
    elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=5.0)

    payloads = [step.message.payload for step in receiver.effect_log.delivered]
    payloads = payloads[1:] if payloads[:1] == [opening] else payloads
    stage.require(
        payloads == messages_sent,
        f"of {len(messages_sent)} messages {len(payloads)} were delivered",
    )
    failed = stage.count_changes(MemberState.FAILED, started_at)
    stage.require(failed == 0, f"replays caused {failed} false failures")
    stage.measure(
        recorded_total=len(recorded),
        refused_as_replayed_total=sum(
            node.effect_log.rejected[DropReason.REPLAYED] for node in fleet.nodes
        ),
        delivered_total=len(payloads),
        suspicions_total=stage.count_changes(MemberState.SUSPECT, started_at),
        all_see_all_seconds=elapsed,
    )


def cloned_node(stage: ScenarioContext) -> None:
    """Two machines run from a cloned disk with the same key and epoch."""
    fleet = stage.settle()
    original = stage.pick(1)[0]
    others = stage.others(original)
    started_at = fleet.now

    stage.checkers.excuse(original)
    twin = faults.clone(fleet, original, Address("10.99.0.1:7947"))
    fleet.start(twin, [others[0]])
    detected_seconds = stage.demand(
        "the clone is reported",
        lambda: any(node.effect_log.equivocated for node in fleet.nodes),
        within_seconds=10.0,
    )
    fleet.run_for(20.0)

    well = sum(status_of(fleet, node, original) is MemberState.ALIVE for node in others)
    stage.require(well == 0, f"clone listed as alive by {well} of {len(others)} nodes")
    epoch = max(original.epoch, twin.epoch)
    stage.require(epoch <= _EPOCHS_MAX, f"the clones raised their epoch to {epoch}")
    failed = sum(
        change.after is MemberState.FAILED and change.node_id != original.node_id
        for node in others
        for when, change in node.effect_log.changes
        if when >= started_at
    )
    stage.require(failed == 0, f"other nodes were marked failed {failed} times")
    stage.measure(
        reported_seconds=detected_seconds,
        reported_by_ratio=sum(bool(node.effect_log.equivocated) for node in others) / len(others),
        shown_well_by=well,
        epoch_of_original=original.epoch,
        epoch_of_twin=twin.epoch,
    )


def _repeat(context: ScenarioContext, attack: Callable[[], None]) -> None:
    for _ in range(round(_ATTACK_SECONDS / _EVERY_SECONDS)):
        attack()
        context.fleet.run_for(_EVERY_SECONDS)


def _current(context: ScenarioContext, observer: Node, subject: Node) -> Version:
    member = view_of(context.fleet, observer).get(subject.node_id)
    return Version(epoch=1, sequence=1) if member is None else member.version
