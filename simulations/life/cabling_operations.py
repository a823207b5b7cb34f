"""Breakers, cords and a busway, and the changes under them. `operations` describes operations."""

from contextlib import suppress
from dataclasses import replace
from math import inf

from cluster.identity.operator_records import OpaqueCommand
from simulations.life import claims, site_operations
from simulations.life.breaker_checks import SPARE_SLOT, is_raised, overloads, possible_draws
from simulations.life.cabling import CONTINUOUS_RATIO, STYLES, Cabling
from simulations.life.circuits import Circuits
from simulations.life.cluster import SPARE, Cluster, Skip
from simulations.life.invariants import MARGIN_RATIO
from simulations.life.operations import FLOOR_WATTS_PER_GPU, NODES, operation, rack_watts
from simulations.life.operator_operations import budgeted_server, second_operator, toggle_slot
from simulations.life.server import Server

_NODE_WATTS_PER_GPU = 650
"""What the weakest breaker carries of each listed node: little more than its floor."""
_WAIT_SECONDS = 15
_CHOICES = {
    "node": NODES,
    "style": tuple(STYLES),
    "variant": (1, 1, 2, 3),
    "busway": ("none", "shared", "shared", "each"),
    "weakest": ("bank", "feed", "busway"),
    "mode": ("peak", "strict"),
}


@operation("cabling", 4, **_CHOICES)
def cable(
    life: Cluster,
    node: str,
    style: str,
    variant: int,
    busway: str,
    weakest: str,
    mode: str,
    after_records: int = 0,
) -> None:
    """Plug every load into breakers, and apply their site file. Another variant moves the cords."""
    cabling = sized_cabling(life, node, style, variant, busway, weakest, mode)
    with suppress(Skip):
        apply_file(life, node, cabling, after_records)


def sized_cabling(
    life: Cluster, node: str, style: str, variant: int, busway: str, weakest: str, mode: str
) -> Cabling:
    """Return breakers for the present servers, of which the weakest binds."""
    if not life.is_current(life.running(node)):
        raise Skip
    if busway != "none":
        site_operations.add_second_rack(life)
    members = [*life.servers.values(), *filter(life.has_slot, life.destroyed.values())]
    nodes = {
        rack: tuple(server.name for server in members if server.rack == rack)
        for rack in sorted({server.rack for server in life.servers.values()})
    }
    gpus_count = len(life.servers[node].hardware.gpus)
    watts = {f"{one.rack}/{one.name}": _NODE_WATTS_PER_GPU * gpus_count for one in members}
    # Most variants have room for the spare server, and list it before it exists.
    if variant < 3 and "r01" in nodes and SPARE not in (*life.servers, *life.destroyed):
        nodes["r01"] += (SPARE,)
        watts[f"r01/{SPARE}"] = round(FLOOR_WATTS_PER_GPU * gpus_count / (1 - MARGIN_RATIO))
    cabling = Cabling(
        style=STYLES[style], variant=variant, busway=busway, nodes=nodes, is_strict=mode == "strict"
    )
    return cabling.sized(watts, weakest)


@operation("cabling", 4, **_CHOICES, after_records=range(1, 41))
def interrupt_cabling(
    life: Cluster,
    node: str,
    style: str,
    variant: int,
    busway: str,
    weakest: str,
    mode: str,
    after_records: int,
) -> None:
    """Like cable, but press Ctrl-C once the command has signed so many records."""
    cable(life, node, style, variant, busway, weakest, mode, after_records)


@operation("cabling", 4, node=NODES, change=("none", "none", "banks", "feeds", "busway"))
def apply_cabling(life: Cluster, node: str, change: str) -> None:
    """Apply the last cabling again, perhaps with larger breakers of one kind. No cord moves."""
    cabling = next((one.cabling for one in life.expected.phases if one.cabling), None)
    if cabling is None or not life.is_current(life.running(node)):
        raise Skip
    if not all(map(life.rack, cabling.nodes)):
        raise Skip
    larger = replace(
        cabling,
        bank_amperes=cabling.bank_amperes * (2 if change == "banks" else 1),
        feed_amperes=cabling.feed_amperes * (2 if change == "feeds" else 1),
        busway_amperes=cabling.busway_amperes * (2 if change == "busway" else 1),
    )
    apply_file(life, node, larger)


@operation("cabling", 2, node=NODES)
def reserve_slot(life: Cluster, node: str) -> None:
    """Reserve a slot for the spare server, which may then be plugged in, or remove that slot."""
    server = budgeted_server(life, node)
    spare = life.servers.get(SPARE) or life.destroyed.get(SPARE)
    if server.rack != "r01" or (spare and life.has_slot(spare)):
        raise Skip
    floor_watts = FLOOR_WATTS_PER_GPU * len(server.hardware.gpus)
    toggle_slot(life, server, SPARE_SLOT, f"--floor {floor_watts}W")


@operation("cabling", 0.7, via=NODES)
def replace_server(life: Cluster, via: str) -> None:
    """Recover a destroyed server of r01, and give its slot to the spare server."""
    lost = [life.destroyed[name] for name in life.unrecovered]
    if len(lost) != 1 or lost[0].rack != "r01" or life.has_slot(life.running(SPARE)):
        raise Skip
    options = f"--powered-off --replace-with {SPARE} --yes --timeout 20s"
    outcome = life.sign(life.running(via), f"cluster recover {lost[0].name} {options}")
    claims.check_recovery(life, outcome)


def _circuits_of(cabling: Cabling) -> Circuits:
    caps_ratio = CONTINUOUS_RATIO if cabling.is_strict else 1.0
    return Circuits(worst_case=cabling.worst_case(), caps_ratio=caps_ratio, cabling=cabling)


def _press_ctrl_c() -> None:
    raise KeyboardInterrupt


def _change_count(life: Cluster) -> int:
    """Count the records that can change a budget, unlike the one that registers the key."""
    statements = (signed.record.statement for signed in life.records.values())
    return sum(isinstance(statement, OpaqueCommand) for statement in statements)


def apply_file(life: Cluster, node: str, cabling: Cabling, after_records: int = 0) -> None:
    """Apply the site file of a cabling, and note what the outcome promises."""
    server = life.running(node)
    if not life.is_current(server):
        raise Skip
    expected = life.expected
    command = f"power site apply {life.site_file} --yes --prune --undo-cuts --wait {_WAIT_SECONDS}s"
    life.site_file.write_text(cabling.site_text())
    life.record_cabling(has_cabling=True)
    before = expected.phases
    # Budgets may rise meanwhile, but only if the earlier ones were still protecting the breakers.
    expected.phases = [
        replace(
            _circuits_of(cabling.with_stronger_breakers(circuits.cabling)),
            applied_seconds=circuits.applied_seconds,
            outlasts=command,
        )
        for circuits in before
        if circuits.cabling and cabling.has_same_cords(circuits.cabling)
        if not is_raised(life, circuits)
    ]
    change_count = _change_count(life)
    with second_operator(life, after_records, _press_ctrl_c):
        outcome = life.sign(server, command)

    if outcome.exit_code == 0:
        _note_success(life, _circuits_of(cabling))
        site_operations.check_applied(life, node, outcome)
    elif _change_count(life) == change_count:
        expected.phases = before
    else:
        expected.phases = []  # also if the plan is skipped
        expected.phases = [replace(_circuits_of(cabling), next_step=_next_step(life, server))]


def _note_success(life: Cluster, circuits: Circuits) -> None:
    assert circuits.cabling is not None
    domains = (*circuits.cabling.nodes, *life.domains)
    budgets = {domain: life.expected.budget(domain) for domain in domains}
    life.expected.phases = [
        replace(
            circuits,
            applied_seconds=life.now,
            budgets={domain: (one.watts, one.peak_watts) for domain, one in budgets.items()},
        )
    ]
    if not any(server.is_observing for server in life.servers.values()):
        watts = possible_draws(life, circuits, life.has_slot)
        for problem in overloads(circuits, watts, circuits.caps_ratio).values():
            life.fail("true-exit", f"site apply succeeds, but {problem}")


def _next_step(life: Cluster, server: Server) -> str:
    """Return the first step that the site file still needs; empty if it needs none."""
    plan = life.sign(server, f"power site plan {life.site_file} --prune --undo-cuts --json")
    return next((step["line"] for step in plan.document.get("steps", ())), "")


def why_cabling_remains(life: Cluster) -> str:
    """Try to replace every breaker by a plain budget, after the faults have ended."""
    racks = sorted({server.rack for server in life.servers.values()})
    budgeted = [rack for rack in racks if life.expected.budget(rack).watts < inf]
    # A busway outlasts the budgets of its racks, and a site file must have a rack.
    budgeted = budgeted or racks
    tables = (f"[racks.{rack}]\nbudget = {rack_watts(life, rack, 1.2)}" for rack in budgeted)
    life.site_file.write_text("\n".join(tables))
    why = "a node lacks records"
    with suppress(Skip):
        node = next(iter(life.servers))
        outcome = site_operations.apply(life, node, _WAIT_SECONDS)
        why = outcome.error
        site_operations.cancel_pending_changes(life, node, outcome)
    if any(life.rack(circuit) for circuit in life.circuits):
        return f"the cabling cannot be removed: {why}"
    life.record_cabling(has_cabling=False)
    return ""
