"""Operations on rows and the site. `operations` describes how to write one."""

import re
from contextlib import suppress
from math import inf

from simulations.life import operations
from simulations.life.cluster import ADMIN, Cluster, Outcome, Skip
from simulations.life.operations import NODES, operation, rack_watts

ROWS: dict[str, dict[str, tuple[str, ...]]] = {
    "together": {"row-a": ("r01", "r02")},
    "apart": {"row-a": ("r01",), "row-b": ("r02",)},
    "swapped": {"row-a": ("r02",), "row-b": ("r01",)},
}
DOMAINS = ("row:a", "row:a", "row:b", "site:main")
_RACK_RATIO = 0.8
_RESUME_SECONDS = 15


def site_text(
    life: Cluster, rows: str, ratio: float, site_ratio: float, static_watts: int = 0
) -> str:
    """The rows have less than their racks, and the site less or more than its rows."""
    racks = sorted({server.rack for server in life.servers.values()})
    domains = {
        name: [rack for rack in inside if rack in racks] for name, inside in ROWS[rows].items()
    }
    tables = [f"[racks.{rack}]\nbudget = {rack_watts(life, rack, _RACK_RATIO)}" for rack in racks]
    tables[0] += f"\nstatic = {{ switch = {static_watts} }}" * bool(static_watts)
    for name, inside in (domains | {"site": racks}).items():
        watts = sum(
            rack_watts(life, part, site_ratio if name == "site" else ratio) for part in inside
        )
        if inside:
            tables.append(f"[domains.{name}]\nbudget = {watts}\ncontains = {inside}")
    return "\n".join(tables)


def apply(life: Cluster, node: str, wait_seconds: int, options: str = "--undo-cuts") -> Outcome:
    """Apply the site file through a node."""
    server = life.running(node)
    command = f"power site apply {life.site_file} --yes --prune {options} --wait {wait_seconds}s"
    return life.sign(server, command)


@operation(
    "rows",
    4,
    node=NODES,
    rows=tuple(ROWS),
    ratio=(0.3, 0.6),
    site_ratio=(0.4, 0.7),
    wait_seconds=(1, 15, 15),
)
def apply_site(
    life: Cluster, node: str, rows: str, ratio: float, site_ratio: float, wait_seconds: int
) -> None:
    """Apply a site file, which may move racks between rows. A short wait interrupts it."""
    if not life.is_current(life.running(node)):
        raise Skip
    add_second_rack(life)
    life.site_file.write_text(site_text(life, rows, ratio, site_ratio))
    with suppress(Skip):
        if (outcome := apply(life, node, wait_seconds)).exit_code == 0:
            check_applied(life, node, outcome)


def add_second_rack(life: Cluster) -> None:
    """Give a cluster of two nodes a third, in another rack."""
    if {*life.servers, *life.destroyed} == {"n1", "n2"}:
        life.add("n3", "r02")
        operations.wait(life, 3)


def check_applied(life: Cluster, node: str, outcome: Outcome) -> None:
    """After a successful apply, a second one has nothing to change, unless the first said so."""
    if "is removed, apply the file again" in " ".join(outcome.output.split()):
        return
    command = f"power site plan {life.site_file} --prune --undo-cuts --json"
    if steps := life.sign(life.running(node), command).document.get("steps"):
        life.fail("true-exit", f"site apply succeeds, but has yet to {steps[0]['line']}")


def domain_watts(life: Cluster, domain: str, ratio: float) -> int:
    """Return a budget for a domain, at this ratio for each of its racks."""
    if life.expected.budget(domain).watts == inf or not life.rack(domain):
        raise Skip
    return sum(
        rack_watts(life, rack, ratio) for rack in {server.rack for server in life.rack(domain)}
    )


@operation("rows", 2, node=NODES, domain=DOMAINS, ratio=(0.1, 0.2))
def cut_row(life: Cluster, node: str, domain: str, ratio: float) -> None:
    """Lower the budget of a row or the site by hand."""
    watts = domain_watts(life, domain, ratio)
    life.sign(life.running(node), f"power budget set {domain} {watts}W --yes --wait 0s")


@operation("rows", 1, node=NODES, domain=DOMAINS, command=("freeze", "unfreeze"))
def freeze_row(life: Cluster, node: str, domain: str, command: str) -> None:
    """Freeze or unfreeze the racks of a row or the site."""
    server = life.running(node)
    expected = life.expected
    if expected.budget(domain).watts == inf or not life.is_current(server):
        raise Skip
    racks = life.racks_under(domain)
    is_on = command == "freeze"
    expected.frozen = expected.frozen | racks if is_on else expected.frozen - racks
    life.sign(server, f"cluster {command} --domain {domain} --wait 0s" + " --reason test" * is_on)


@operation("rows", 0.7)
def reboot_site(life: Cluster) -> None:
    """Cut the power of every server, and restore it."""
    for name in life.servers:
        with suppress(Skip):
            operations.power_off(life, name)
    operations.wait(life, 1)
    for name in life.servers:
        operations.up(life, name)


@operation("rows", 0.7, node=NODES)
def lose_ledgers(life: Cluster, node: str) -> None:
    """Restart an agent without any of its ledgers, which quarantines it in every domain."""
    server = life.running(node)
    paths = list(server.ledger_path.parent.glob("ledger-*.log"))
    if len(paths) < 2:
        raise Skip
    operations.down(life, node, "kill")
    for path in paths:
        path.unlink()
    life.expected.needs_reset.add(server.rack)
    life.expected.has_lost_ledger = True
    life.lost_ledgers.add(server.name)
    operations.up(life, node)


@operation("rows", 0.7, node=NODES, domain=DOMAINS)
def reset_row(life: Cluster, node: str, domain: str) -> None:
    """Give a row or the site new ledgers."""
    operations.reset_domain(life, life.running(node), domain)


def why_site_remains(life: Cluster) -> str:
    """Try to remove every budget above racks, after the faults have ended."""
    node = next(iter(life.servers))
    for domain in life.domains:
        with suppress(Skip):
            if (config := life.config(domain)) and config.layout.pending:
                life.sign(life.running(node), f"power slot cancel {domain} --yes")
            life.sign(life.running(node), f"power budget remove {domain} --yes", ADMIN)
    return next((f"the budget of {domain} cannot be removed" for domain in life.domains), "")


def cancel_pending_changes(life: Cluster, node: str, outcome: Outcome) -> None:
    """Cancel the changes that a refusal names."""
    for domain in re.findall(r"`esnode power slot cancel (\S+)`", outcome.output):
        life.sign(life.running(node), f"power slot cancel {domain} --yes")


def why_site_is_not_applied(life: Cluster) -> str:
    """Try to finish the last site file, unless a node needs another step of an operator first."""
    if life.destroyed:
        return ""
    node = next(iter(life.servers))
    why = "a node lacks records"
    with suppress(Skip):
        outcome = apply(life, node, _RESUME_SECONDS)
        if outcome.exit_code == 0:
            check_applied(life, node, outcome)
            return ""
        why = outcome.error
        cancel_pending_changes(life, node, outcome)
        for raised in re.findall(r"no room .* run `esnode (power budget set .*)`", outcome.output):
            life.sign(life.running(node), f"{raised} --yes")
    is_complete = all(map(life.has_slot, life.servers.values()))
    needs_two_files = "while its racks change" in why or "cannot hold" in why
    # Breakers do not grow with the nodes that were added since the file was written.
    is_refused = needs_two_files or (life.has_cabling and "at the lowest limits" in why)
    return f"the site file cannot be applied: {why}" if is_complete and not is_refused else ""
