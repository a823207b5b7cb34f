"""Creates the demo's rack budgets, shifts load, and checks limits against hardware history.

Each budget is set between the sum of the nodes' floors (their lowest caps) and their highest draw,
so that it is tight enough for power to move between nodes. The load then shifts from one half of a
rack to the other, and `BudgetChecker` verifies that the budget holds throughout.

A budget is enforced if its grade is A or B. Power documents list the budgets under the legacy key
`currencies`. Wherever a parameter is named `rack`, it may also be the row.
"""

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass
from cluster.power.domain_ids import domain_id_of
from esnode.base.clock import boottime_seconds
from esnode.base.text import watts_text
from esnode.cli.demo.budget_checker import BudgetChecker, BudgetCheckResult
from esnode.cli.demo.cluster import DemoCluster, DemoFailed, DemoNode, wait_for
from esnode.cli.demo.load import FULL, IDLE, apply_load
from esnode.model.documents.power import NodePowerStatus
from esnode.model.routes.power import NODE_POWER
from esnode.sdk.base.context import fetch_context
from esnode.sdk.base.errors import EsnodeError, Unreachable, translated
from esnode.sdk.base.plan import Plan, apply
from esnode.sdk.base.session import Session
from esnode.sdk.power.budgets import plan_custom_budget
from esnode.sdk.power.domains import plan_domain

if TYPE_CHECKING:
    from esnode.power.budgets.genesis_file import RackSpec

SHIFT_SECONDS = 12.0
PROTECTED_SECONDS = 60.0
SCHEMA = "esnode.power/"
DYNAMIC_RATIO = 0.5
"""Position of the default budget between the floors (0) and peak draw (1)."""
ROUND_WATTS = 10
ROW = "row:a"
_ROW_RACK_RATIO = 0.95
"""Replaces `DYNAMIC_RATIO` for a rack in a row, so that it has room for what other racks leave."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoRackState:
    """The current power state of a rack."""

    rack: str
    budget_watts: int
    document: NodePowerStatus | None
    """From the first agent that responds."""
    verdict: BudgetCheckResult


class DemoRacks:
    """All racks of a demo, each under the same budget."""

    def __init__(
        self, demo: DemoCluster, budget_watts: int | None, *, has_row: bool = False
    ) -> None:
        """`budget_watts` is per rack; None selects a default by `DYNAMIC_RATIO`."""
        self._demo = demo
        self._wanted_watts = budget_watts
        self._has_row = has_row
        self._checkers: dict[str, BudgetChecker] = {}
        self._budgets_watts: dict[str, int] = {}
        self._shift_index = -1
        self._shifted_at: float | None = None

    def create_budgets(self, show_progress: Callable[[str], None]) -> None:
        """Create each rack's budget and wait until it is enforced.

        Raises:
            DemoFailed: a budget is rejected, or not enforced in time.
        """
        first = self._demo.machines[0]
        power = wait_for(
            lambda: _power(first), PROTECTED_SECONDS, f"{first.name} did not report power"
        )
        lowest = power["cap"]["lowest_watts"]
        highest = power["cap"]["highest_watts"]
        if lowest is None or highest is None:
            raise DemoFailed(f"{first.name} did not report its power range")
        folder = self._demo.operator_folder
        session = Session(first.endpoint, operator_dir=folder)
        ratio = _ROW_RACK_RATIO if self._has_row else DYNAMIC_RATIO
        for rack, machines in self._demo.racks().items():
            spec = _rack_spec(rack, machines, (lowest, highest), self._wanted_watts, ratio)
            _apply(session, partial(_plan_rack, session, spec))
            self._budgets_watts[rack] = spec.budget_watts
            show_progress(f"rack {rack} has a budget of {watts_text(spec.budget_watts)}")
        if self._has_row:
            self._create_row(session, (lowest, highest))
            show_progress(f"the racks share the {watts_text(self._budgets_watts[ROW])} of {ROW}")
        for rack, machines in self._groups().items():
            for machine in machines:
                self._wait_protected(rack, machine)
            spec = _rack_spec(rack, machines, (lowest, highest), None)
            usable_ratio = 1.0 - spec.margin_ppm / 1_000_000
            self._checkers[rack] = BudgetChecker(
                [machine.hardware_path for machine in machines],
                allowed_watts=self._budgets_watts[rack] * usable_ratio,
                since_seconds=boottime_seconds(),
            )

    def _create_row(self, session: Session, range_watts: tuple[int, int]) -> None:
        """Give the row the floors, and part of what the racks have above them."""
        floors = _rack_spec(ROW, self._demo.machines, range_watts, None, 0.0).budget_watts
        above = max(ROUND_WATTS, DYNAMIC_RATIO * (sum(self._budgets_watts.values()) - floors))
        watts = floors + round(above / ROUND_WATTS) * ROUND_WATTS
        self._budgets_watts[ROW] = watts
        plan = partial(
            plan_domain,
            session,
            ROW,
            list(self._demo.racks()),
            watts,
            peak_watts=None,
            if_changed=True,
            keep_cut=False,
        )
        _apply(session, plan)

    def _groups(self) -> dict[str, list[DemoNode]]:
        """Return the machines under each budget."""
        return ({ROW: self._demo.machines} if self._has_row else {}) | self._demo.racks()

    def _wait_protected(self, rack: str, machine: DemoNode) -> None:
        """Wait until this agent reports that the budget is enforced."""

        def poll() -> NodePowerStatus | None:
            if not machine.is_running:
                raise DemoFailed(f"{machine.name} exited: {machine.last_log_line()}")
            power = _power_of(rack, machine)
            is_protected = power is not None and any(
                domain["grade"] in ("A", "B") for domain in power["currencies"]
            )
            return power if is_protected else None

        wait_for(
            poll,
            PROTECTED_SECONDS,
            f"{machine.name} did not report the budget of {budget_name(rack)} as enforced",
        )

    def shift(self, now: float) -> str | None:
        """Move the load to the next half of each rack, or of the row, when due; describe it."""
        if self._shifted_at is not None and now < self._shifted_at + SHIFT_SECONDS:
            return None
        self._shifted_at = now
        self._shift_index += 1
        working: list[str] = []
        groups = list(self._demo.racks().values())
        step = 1
        if self._has_row:  # in a row, the load moves by whole racks
            step = len(groups[0])
            groups = [list(chain(*groups))]
        for machines in groups:
            for index, machine in enumerate(machines):
                # The busy half is a window that moves on by `step` machines each time, and wraps
                # around.
                is_busy = (index - step * self._shift_index) % len(machines) < (
                    len(machines) + 1
                ) // 2
                _set_load(machine, is_busy=is_busy)
                if is_busy:
                    working.append(machine.name)
        return f"load moves to {', '.join(working)}"

    def states(self) -> list[DemoRackState]:
        """Return the current state of every rack."""
        return [
            DemoRackState(
                rack=rack,
                budget_watts=self._budgets_watts[rack],
                document=next(filter(None, map(partial(_power_of, rack), machines)), None),
                verdict=self._checkers[rack].poll(boottime_seconds()),
            )
            for rack, machines in self._groups().items()
        ]

    def conclude(self) -> dict[str, BudgetCheckResult]:
        """Recheck the complete hardware history of every rack."""
        return {rack: checker.conclude() for rack, checker in self._checkers.items()}

    def allowed_watts(self, rack: str) -> float:
        """The budget of a rack, less its margin."""
        return self._checkers[rack].allowed_watts


def _rack_spec(
    rack: str,
    machines: list[DemoNode],
    range_watts: tuple[int, int],
    budget_watts: int | None,
    ratio: float = DYNAMIC_RATIO,
) -> RackSpec:
    """Build the rack's configuration. All machines share one power range."""
    from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT, RackSpec, SlotSpec

    lowest, highest = range_watts
    if budget_watts is None:
        node_watts = lowest + ratio * (highest - lowest)
        usable_ratio = 1.0 - MARGIN_PPM_DEFAULT / 1_000_000
        budget_watts = round(len(machines) * node_watts / usable_ratio / ROUND_WATTS) * ROUND_WATTS
    return RackSpec(
        domain_id=domain_id_of(rack),
        budget_watts=budget_watts,
        margin_ppm=MARGIN_PPM_DEFAULT,
        slots=tuple(
            SlotSpec(name=f"u{index:02}", node=machine.name, floor_watts=lowest)
            for index, machine in enumerate(machines, start=1)
        ),
    )


def budget_name(rack: str) -> str:
    """Name a rack or the row in a sentence."""
    return rack if rack == ROW else f"rack {rack}"


def _plan_rack(session: Session, spec: RackSpec) -> Plan:
    return plan_custom_budget(fetch_context(session), spec)


def _apply(session: Session, plan: Callable[[], Plan]) -> None:
    """Apply a plan. An agent on a busy machine can miss a timeout, so the same plan is retried."""
    planned = None
    for tries_left in reversed(range(3)):
        try:
            with translated():
                planned = planned or plan()
                apply(session, planned, timeout_seconds=0)
            return
        except EsnodeError as error:
            if not (tries_left and isinstance(error, Unreachable)):
                raise DemoFailed(str(error)) from None


def _power(machine: DemoNode) -> NodePowerStatus | None:
    return machine.read(NODE_POWER) if machine.is_running else None


def _power_of(rack: str, machine: DemoNode) -> NodePowerStatus | None:
    """Return a machine's power document with only the budget of this rack or row."""
    if (power := _power(machine)) is None:
        return None
    domains = [domain for domain in power["currencies"] if domain["currency"] == domain_id_of(rack)]
    return power | {"currencies": domains}


def _set_load(machine: DemoNode, *, is_busy: bool) -> None:
    """Set a machine's load, unless a frozen agent holds the lock on its state file."""
    from esnode.drivers.simulated.store import StoreFailed

    try:
        apply_load(machine.folder, FULL if is_busy else IDLE)
    except StoreFailed:
        return
