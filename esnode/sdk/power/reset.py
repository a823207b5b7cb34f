"""Gives a power domain new ledgers: every node drops to its floor, then trading reopens.

Each node has a *ledger* of the power that it has traded with the domain's other nodes. A node whose
ledger cannot be trusted is *quarantined*, and stays at its *floor*, the lowest cap. `esnode power
reset` starts all ledgers anew, with two signed records:

1. The *closing* record makes each node drop to its floor, and report a `reset_token` as proof.
2. The *reopening* record quotes those tokens, and starts the next *epoch* of the ledgers.

Power documents list the domains under the legacy key `currencies`.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.commands import RetireCommand
from esnode.base.clock import monotonic_seconds
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.model.documents.power import NodePowerStatus
from esnode.model.power_states import NodePowerState, SlotState
from esnode.power.budgets import reset
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.errors import raise_if_any
from esnode.power.budgets.inventory import InventoryNode
from esnode.sdk.base.context import PowerContext, fetch_context, read_any_node_power
from esnode.sdk.base.errors import TimedOut
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.power.members import find_retiring_node

UNFINISHED = "nodes stay at their floors until this command is run again"


class _Report(NamedTuple):
    """What a node says about the domain that is being reset."""

    state: str
    """The node's own power state."""
    quarantined: list[str]
    """The domains in which the node's ledger is quarantined."""
    reset_token: str | None = None
    epoch: list[int] | None = None


Reports = dict[NodeId, _Report | None]
"""None for a node that does not answer."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class ResetPlan(Plan):
    """A reset of a domain's ledgers."""

    context: PowerContext
    command: RetireCommand
    """The closing record."""
    nodes: tuple[InventoryNode, ...]
    reports: Reports

    def _execute(self, run: Run) -> bool:
        closing = self.command
        run.append_power("close", closing, self.context, is_last=False)
        # A token starts with the number of the epoch that it closes.
        prefix = f"{closing.epoch.number}-"

        def has_dropped(report: _Report) -> bool:
            return (report.reset_token or "").startswith(prefix)

        def plan_reopening() -> RetireCommand:
            reports = self._wait(run, "drop to the floor", has_dropped)
            tokens = {node: report.reset_token or "" for node, report in reports.items()}
            return reset.plan_reopening(closing, tokens)

        reopening = run.once("reopening", plan_reopening)
        run.append_power("reopen", reopening, fetch_context(run.session))
        epoch = [reopening.epoch.number + 1, reopening.rank]

        def has_reopened(report: _Report) -> bool:
            return (
                report.epoch == epoch
                and report.state != NodePowerState.STARTING
                and closing.domain_id not in report.quarantined
            )

        reports = self._wait(run, "open a new ledger", has_reopened)
        for other in sorted({name for report in reports.values() for name in report.quarantined}):
            run.session.note(
                f"a node stays at its floor, because its ledger of {other} is quarantined too; "
                f"run `esnode power reset {domain_argument(other)}`"
            )
        return True

    def _wait(
        self, run: Run, goal: str, is_done: Callable[[_Report], bool]
    ) -> dict[NodeId, _Report]:
        seconds = run.step_timeout_seconds
        deadline = monotonic_seconds() + seconds
        reported = ""
        while True:
            reports = _read(run.session.endpoint, self.nodes, self.command)
            done = {node: report for node, report in reports.items() if report and is_done(report)}
            late = ", ".join(node.name for node in self.nodes if node.node_id not in done)
            if not late:
                return done
            if monotonic_seconds() >= deadline:
                raise TimedOut(
                    f"{late} did not {goal} within {seconds:g} s; see `esnode power status` "
                    f"there. Such {UNFINISHED}"
                )
            if late != reported:
                run.session.report("status", f"waiting for {late} to {goal}")
            reported = late
            time.sleep(run.poll_seconds)


def plan_reset(session: Session, rack: str, powered_off: Sequence[str]) -> ResetPlan:
    """Plan a reset that also retires the nodes that are confirmed to be powered off."""
    context = fetch_context(session)
    config = find_domain_config(rack, context.domain_configs, context.racks)
    gone = [find_retiring_node(context, name).node_id for name in powered_off]
    command = reset.plan_reset(config, context.machines, gone)
    nodes = tuple(node for node in context.machines if node.node_id in command.signers)
    reports = _read(session.endpoint, nodes, command)
    raise_if_any([line for node in nodes if (line := _obstacle(node, reports[node.node_id]))])
    return ResetPlan(
        steps=(f"drop every node of {config.domain_id} to its floor", "open new ledgers"),
        warnings=context.warnings,
        log_heads=log_heads(context.log),
        context=context,
        command=command,
        nodes=nodes,
        reports=reports,
    )


def _read(
    endpoint: AgentEndpoint, nodes: Sequence[InventoryNode], record: RetireCommand
) -> Reports:

    reports: Reports = {}
    for node in nodes:
        try:
            power = read_any_node_power(endpoint, [node])
            reports[node.node_id] = _report_of(power, node, record) if power else None
        except AgentRefused, AgentUnreachable, KeyError, TypeError:
            reports[node.node_id] = None
    return reports


def _report_of(
    power: NodePowerStatus, node: InventoryNode, record: RetireCommand
) -> _Report | None:
    domains = power["currencies"]
    quarantined = [
        domain["currency"]
        for domain in domains
        for slot in domain["slots"]
        if (slot["node_id"], slot["state"]) == (node.node_id.hex(), SlotState.QUARANTINED)
    ]
    for domain in domains:
        if domain["currency"] == record.domain_id:
            return _Report(
                power["state"],
                quarantined,
                reset_token=domain["reset_token"],
                epoch=domain["epoch"],
            )
    # A node that takes a dead member's slot does not show a row before it has a ledger.
    if domains and node.node_id not in record.members:
        return _Report(power["state"], quarantined)
    return None


def _obstacle(node: InventoryNode, report: _Report | None) -> str:
    """Return why a node cannot take part in a reset; empty if it can."""
    if report is None:
        return f"{node.name} does not answer; start its agent"
    if report.state in (
        NodePowerState.OBSERVING,
        NodePowerState.STATIC,
        NodePowerState.UNAVAILABLE,
    ):
        return (
            f"{node.name} cannot confirm a cap, because it is {report.state}; see `esnode "
            "power status` there"
        )
    return ""
