"""Phases that are stated, changed and removed. `operations` describes how to write an operation."""

import re
from contextlib import suppress
from math import inf, sqrt

from cluster.power.ledger.domain_config import domain_configs_of
from esnode.power.wiring.signed import required_domains
from simulations.life.circuits import Circuits
from simulations.life.cluster import Cluster, Outcome, Skip
from simulations.life.operations import NODES, operation, rack_watts
from simulations.life.server import Server
from simulations.phasors.failures import WorstCase
from simulations.phasors.wiring import WYE, Bank, Busway, Cord, Feed, Load, Site

_RACK = "r01"
_PHASES: dict[str, tuple[tuple[str, ...], ...]] = {
    "apart": (("n1", "n4"), ("n2",), ("n3",)),
    "paired": (("n1", "n2"), ("n3",), ("n4",)),
    "crossed": (("n2",), ("n1", "n3"), ()),
}
"""The nodes that the site file lists. Any other node is plugged into the first phase."""
_PEAK_RATIO = 1.15
_LINE_VOLTS = 400
_RESUME_SECONDS = 15


def _rack_table(life: Cluster) -> str:
    """Keep the rack's budget, so that only the phases change."""
    budget = life.expected.budget(_RACK)
    if budget.watts == inf:
        return f"[racks.{_RACK}]\nbudget = {rack_watts(life, _RACK, 0.8)}\n"
    peak = budget.peak_watts or "'none'"
    return f"[racks.{_RACK}]\nbudget = {budget.watts}\npeak = {peak}\n"


def _apply(life: Cluster, node: str, keys: str, wait_seconds: int) -> Outcome:
    server = life.running(node)
    if not life.is_current(server):
        raise Skip
    life.wiring_file.write_text(_rack_table(life) + keys)
    return life.sign(server, f"power site apply {life.wiring_file} --yes --wait {wait_seconds}s")


def _worst_case(phases: list[tuple[tuple[str, ...], int]]) -> WorstCase:
    """Give each phase, with its nodes, a breaker that carries the watts of the site file."""
    banks = tuple(
        Bank(connection=connection, rating_amperes=watts * sqrt(3) / _LINE_VOLTS)
        for connection, (_, watts) in zip(WYE, phases, strict=True)
    )
    busway = Busway(name="grid", volts=_LINE_VOLTS)
    feed = Feed(name=_RACK, busway=busway, rating_amperes=inf, has_neutral=True, banks=banks)
    loads = tuple(
        Load(name=f"{_RACK}/{name}", cords=(Cord(_RACK, number),))
        for number, (names, _) in enumerate(phases, 1)
        for name in names
    )
    return WorstCase(Site(feeds=(feed,), loads=loads), {})


@operation(
    "phases",
    4,
    node=NODES,
    wiring=tuple(_PHASES),
    peak_ratio=(0, _PEAK_RATIO),
    wait_seconds=(1, 15, 15),
)
def wire(life: Cluster, node: str, wiring: str, peak_ratio: float, wait_seconds: int) -> None:
    """State on which phase each node of r01 is. A short wait interrupts the change."""
    servers = [
        *life.rack(_RACK),
        *(server for server in life.destroyed.values() if server.rack == _RACK),
    ]
    if not life.rack(_RACK):
        raise Skip
    node_watts = rack_watts(life, _RACK, 0.3) / len(servers)
    listed = {name for names in _PHASES[wiring] for name in names}
    unlisted = [name for name in NODES if name not in listed]
    keys = ""
    phases = []
    elsewhere = {name for name, server in life.servers.items() if server.rack != _RACK}
    for number, candidates in enumerate(_PHASES[wiring], 1):
        names = tuple(name for name in candidates if name not in elsewhere)
        watts = round(node_watts * (len(candidates) + len(unlisted)))
        peak_watts = round(watts * peak_ratio)
        peak = f", peak = {peak_watts}" if peak_watts else ""
        keys += f"phases.L{number} = {{ nodes = {list(names)}, budget = {watts}{peak} }}\n"
        plugged = (*names, *unlisted) if number == 1 else names
        phases.append((plugged, peak_watts or watts))
    outcome = _apply(life, node, keys, wait_seconds)
    life.wiring_keys = keys
    if outcome.exit_code != 0:
        return
    worst_case = _worst_case(phases)
    life.expected.phases = [Circuits(worst_case=worst_case, applied_seconds=life.now)]
    with suppress(Skip):
        plan = life.sign(life.running(node), f"power site plan {life.wiring_file} --json")
        for step in plan.document.get("steps", ()):
            life.fail("true-exit", f"site apply succeeds, but has yet to {step['line']}")


@operation("phases", 0.5, node=NODES)
def spread(life: Cluster, node: str) -> None:
    """State that every node of r01 draws from all phases, which removes their budgets."""
    if not life.circuits:
        raise Skip
    _apply(life, node, 'phases = "spread"', _RESUME_SECONDS)


def is_parked_by_wiring(server: Server) -> bool:
    """Whether a server waits for a phase to admit it."""
    member = server.member
    if member is None:
        return False
    log = member.peer.roster.log
    configs = domain_configs_of(log)
    return any(
        domain_id not in configs or server.node_id not in configs[domain_id].holders
        for domain_id in required_domains(log, server.rack, server.name, server.node_id)
    )


def why_wiring_is_not_applied(life: Cluster) -> str:
    """Try to finish the last wiring, unless a node needs another step of an operator first."""
    if life.destroyed or not life.circuits or not all(map(life.has_slot, life.servers.values())):
        return ""
    # A listed name can have joined another rack since. The refusal asks to remove it from the file.
    keys = life.wiring_keys
    for server in life.servers.values():
        if server.rack != _RACK:
            keys = re.sub(rf"'{server.name}'(, )?", "", keys)
    why = _why_refused(life, keys)
    return "" if "at the lowest limits" in why or "cannot hold" in why else why


def why_wiring_remains(life: Cluster) -> str:
    """Try to remove every phase, after the faults have ended."""
    why = _why_refused(life, 'phases = "spread"')
    return why if life.circuits else ""


def _why_refused(life: Cluster, keys: str) -> str:
    node = next(iter(life.servers))
    with suppress(Skip):
        outcome = _apply(life, node, keys, _RESUME_SECONDS)
        if outcome.exit_code == 0:
            return ""
        for domain in (*life.circuits, _RACK):
            if f"`esnode power slot cancel {domain}`" in outcome.output:
                life.sign(life.running(node), f"power slot cancel {domain} --yes")
        return f"the wiring cannot be applied: {outcome.error}"
    return "a node lacks records"
