"""Invariants and plans for model-checking the power ledger."""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.ledger import Ledger
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL
from simulations import model_checker
from simulations.model_checker import ModelCheckResult
from simulations.power.bounded_model import (
    DYNAMIC_WATTS,
    FLOORS_WATTS,
    MakeLedger,
    Plan,
    PlannedTransfer,
    PowerModel,
)
from simulations.power.bounded_state import PowerModelState, fingerprint, freedom
from simulations.power.checker import Account
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS, SimulatedOperator

STATES_MAX = 600_000


class Explorer:
    """Checks the power invariants over all interleavings of one plan."""

    def __init__(self, plan: Plan, *, make: MakeLedger = Ledger) -> None:
        self._plan = plan
        self._world = PowerModel(plan, make=make)
        self.first = self._world.first
        self.events = self._world.events
        self.happen = self._world.happen

    def explore(self, states_max: int = STATES_MAX) -> ModelCheckResult:
        """Explore the reachable states, up to `states_max`."""
        return model_checker.ModelChecker(self._plan.name, self).explore(states_max)

    def fingerprint(self, state: PowerModelState) -> bytes:
        """Return a key that identifies the state, ignoring `freedom`."""
        return fingerprint(state)

    def freedom(self, state: PowerModelState) -> int:
        """Return the adversary's options as a bit mask."""
        return freedom(state)

    def broken(self, state: PowerModelState) -> str:
        """Describe the violated invariant, or return an empty string."""
        accounts = [node.account for node in state.nodes]
        started = {
            node.account.epoch
            for node in state.nodes
            if not node.is_off and node.account.epoch is not None and node.account.epoch.number > 1
        }
        if len(started) > 1:
            return "an epoch closed with two different successors"
        if any(node.ledger_state.quarantine for node in state.nodes):
            return "a node falsely detected a disk rollback"
        operator = self._world.operator
        is_committed = self._world.is_committed(state)
        offsets = operator.floor_offsets if is_committed else {}
        for slot, node in zip(operator.slots, state.nodes, strict=True):
            owned = node.account.worth_watts + offsets.get(slot, 0)
            if node.bound_watts > owned:
                return f"{node.bound_watts} W in force, {owned:.1f} W owned"
        budgets = {
            version.sequence: version.watts for version in self._world.domain_configs[-1].budgets
        }
        oldest_sequence = min(
            min(node.account.complied_sequence, node.account.version_sequence)
            for node in state.nodes
            if not node.is_off
        )
        allowed = max(watts for sequence, watts in budgets.items() if sequence >= oldest_sequence)
        if is_committed:
            allowed = operator.room_watts(oldest_sequence)
        bound = sum(node.bound_watts for node in state.nodes)
        if bound > allowed:
            return f"{bound} W in force, {allowed} W allowed"
        return self._count_shares(accounts)

    def _count_shares(self, accounts: list[Account]) -> str:
        """Check that the shares that are owned or in flight sum to the total."""
        epochs = [account.epoch for account in accounts if account.epoch is not None]
        newest = max(epochs)
        retired = self._world.domain_configs[-1].retired
        retired_ids = {
            node_id
            for record in retired
            if (record.epoch.number + 1, record.rank) == newest
            for node_id in record.retired
        }
        total = 0
        for index, account in enumerate(accounts):
            if self._world.ids[index] in retired_ids:
                continue
            total += account.own_shares
            for to, (sequence, shares) in account.outbox.items():
                if to not in retired_ids and not _has_arrived(
                    accounts[self._world.places[to]], account, self._world.ids[index], sequence
                ):
                    total += shares
        if total > SHARES_TOTAL:
            return f"{total - SHARES_TOTAL} shares too many"
        if total < SHARES_TOTAL and len(set(epochs)) == 1 and not retired_ids:
            return f"{SHARES_TOTAL - total} shares are missing"
        return ""


def _has_arrived(recipient: Account, donor: Account, source_id: NodeId, sequence: int) -> bool:
    if recipient.epoch is None or donor.epoch is None or recipient.epoch < donor.epoch:
        return False
    if recipient.epoch > donor.epoch:
        return recipient.closed_last_in.get(donor.epoch, {}).get(source_id, 0) >= sequence
    return recipient.last_in.get(source_id, 0) >= sequence


def _cut_in_half(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    operator.set_budget(FLOORS_WATTS + DYNAMIC_WATTS // 2)


def _add_load(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    _change_slots(operator, Slot(name="pump", floor_watts=300, is_static=True))


def _raise_floor(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    _change_slots(operator, Slot(name="u0", floor_watts=FLOOR_WATTS + 200))


def _lower_floor(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    _change_slots(operator, Slot(name="u0", floor_watts=FLOOR_WATTS - 200))


def _change_slots(operator: SimulatedOperator, *slots: Slot) -> None:
    operator.finish(
        operator.prepare(ChangePrepared(domain_id=DOMAIN_ID, slots=slots)), is_committed=True
    )


def _retire_one(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    operator.retire(FIRST_EPOCH, ids[2], None)


def _retire_two(operator: SimulatedOperator, ids: Sequence[NodeId]) -> None:
    operator.retire(FIRST_EPOCH, ids[2], None)
    operator.retire(FIRST_EPOCH, ids[1], None)


PLANS: Mapping[str, Plan] = {
    plan.name: plan
    for plan in (
        Plan(
            name="transfer",
            summary="two chained transfers; one crash or reboot",
            gifts=(
                PlannedTransfer(donor=0, to=1, shares=10**8),
                PlannedTransfer(donor=1, to=2, shares=2 * 10**8),
            ),
            crashes=1,
            reboots=1,
        ),
        Plan(
            name="transfer-twice",
            summary="two transfers between the same nodes; two crashes, one rejected power limit",
            gifts=(
                PlannedTransfer(donor=0, to=1, shares=10**8),
                PlannedTransfer(donor=0, to=1, shares=10**8),
            ),
            crashes=2,
            refusals=1,
        ),
        Plan(
            name="budget",
            summary="a transfer while the budget is halved; one crash",
            gifts=(PlannedTransfer(donor=0, to=1, shares=10**8),),
            crashes=1,
            sign_commands=_cut_in_half,
        ),
        Plan(
            name="add-load",
            summary="a static load is added during a transfer",
            gifts=(PlannedTransfer(donor=0, to=1, shares=10**8),),
            crashes=0,
            sign_commands=_add_load,
        ),
        Plan(
            name="raise-floor",
            summary="the floor of one node is raised, which restarts its power control",
            gifts=(),
            crashes=0,
            sign_commands=_raise_floor,
        ),
        Plan(
            name="lower-floor",
            summary="the floor of one node is lowered, which restarts its power control",
            gifts=(),
            crashes=0,
            sign_commands=_lower_floor,
        ),
        Plan(
            name="retire",
            summary="a node is retired during transfers to and from it; one crash",
            gifts=(
                PlannedTransfer(donor=0, to=2, shares=10**8),
                PlannedTransfer(donor=2, to=1, shares=10**8),
            ),
            crashes=1,
            sign_commands=_retire_one,
            off={2: 2},
        ),
        Plan(
            name="retire-two",
            summary="two overlapping retirements; one crash",
            gifts=(PlannedTransfer(donor=0, to=1, shares=10**8),),
            crashes=1,
            sign_commands=_retire_two,
            off={2: 2, 1: 3},
        ),
    )
}
