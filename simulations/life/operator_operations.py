"""Operators whose changes meet. `operations` describes how to write an operation."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from math import inf

from cluster.base.structs import replace
from cluster.identity.credentials import load_operator
from cluster.identity.operator_records import OpaqueCommand, sign_record
from cluster.membership.records import encode_membership_record
from cluster.power.domain_ids import domain_id_of
from cluster.power.ledger.commands import BudgetSet, encode_power_command
from esnode.views.text.power.site_tree import needs_attention
from simulations.life import claims, operations, site_operations
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.expectations import Limit
from simulations.life.operations import NODES, operation, rack_watts
from simulations.life.server import CURRENT, Server
from simulations.life.site_operations import DOMAINS, ROWS

_SIGN_SECONDS = 2
"""A command has signed after this long, even if another rack does not answer."""
_VERDICT_SECONDS = 20
"""Views may disagree for this long: they are of different age."""


@contextmanager
def second_operator(
    life: Cluster, after_records: int, action: Callable[[], object]
) -> Iterator[None]:
    """Act in the middle of a command, once it has signed this many records."""
    numbers = count(1)

    def on_record() -> None:
        if next(numbers) == after_records:
            with suppress(Skip):
                action()

    before = life.on_record
    life.on_record = on_record
    try:
        yield
    finally:
        life.on_record = before


@contextmanager
def forked(life: Cluster, node: str) -> Iterator[None]:
    """Cut a node off, and allow commands on both sides."""
    operations.isolate(life, node)
    life.may_fork = True
    try:
        yield
    finally:
        life.may_fork = False
        operations.heal(life)


def budgeted_server(life: Cluster, node: str) -> Server:
    """Return a running server whose rack has a budget, or skip the operation."""
    server = life.running(node)
    if life.expected.budget(server.rack).watts == inf or not life.is_current(server):
        raise Skip
    return server


@operation("rows", 4, node=NODES, domain=(*DOMAINS, "--all"), ratio=(0.1, 0.2), seconds=(30, 3600))
def limit_row(
    life: Cluster, node: str, domain: str, ratio: float, seconds: int, wait_seconds: int = 10
) -> None:
    """Limit a row, the site or all racks, and wait until the limit is met."""
    server = budgeted_server(life, node)
    now = life.now
    if domain == "--all":
        racks = {server.rack for server in life.servers.values()}
        watts = sum(rack_watts(life, rack, ratio) for rack in racks)
    else:
        watts = site_operations.domain_watts(life, domain, ratio)
    options = f"--to {watts}W --for {seconds}s --reason test --yes --json --wait {wait_seconds}s"
    outcome = life.sign(server, f"power limit add {domain} {options}")
    known = {limit.id for limit in life.expected.limits}
    for limit in life.run(server, "power limit list --json").document.get("limits", ()):
        if limit["id"] != outcome.document.get("limit_id") or limit["id"] in known:
            continue
        parts = limit["rack_watts"]
        life.expected.limits += (
            Limit(
                id=limit["id"],
                rack=name,
                key=ADMIN,
                watts=part,
                signed_seconds=min(life.now, now + _SIGN_SECONDS),
                end_seconds=now + seconds,
            )
            for name, part in parts.items()
        )
        caps = sum(claims.possible_watts(life, name) for name in parts)
        if wait_seconds and outcome.exit_code == 0 and caps > watts:
            life.fail("true-met", f"limit add succeeds at {caps:.0f} W of {watts} W")


@operation(
    "rows",
    5,
    node=NODES,
    rows=tuple(ROWS),
    ratio=(0.3, 0.6),
    static_watts=(0, 30),
    other=("cut", "cut", "limit", "freeze", "nothing"),
    domain=DOMAINS,
    after_records=(0, 0, 1, 2, 4),
)
def edit_site(
    life: Cluster,
    node: str,
    rows: str,
    ratio: float,
    static_watts: int,
    other: str,
    domain: str,
    after_records: int,
) -> None:
    """Apply a file that keeps cuts. Another operator acts before it, or between two records."""
    if not life.is_current(life.running(node)):
        raise Skip
    actions: dict[str, Callable[[], None]] = {
        "cut": lambda: site_operations.cut_row(life, node, domain, 0.2),
        "limit": lambda: limit_row(life, node, domain, 0.2, 30, 0),
        "freeze": lambda: site_operations.freeze_row(life, node, domain, "freeze"),
        "nothing": lambda: None,
    }
    site_operations.add_second_rack(life)
    life.site_file.write_text(site_operations.site_text(life, rows, ratio, 1 - ratio, static_watts))
    if not after_records:
        with suppress(Skip):
            actions[other]()
    with suppress(Skip), second_operator(life, after_records, actions[other]):
        site_operations.apply(life, node, 15, options="")


@operation("rows", 5, node=NODES, rows=tuple(ROWS))
def shift_watts(life: Cluster, node: str, rows: str) -> None:
    """Apply a site file, cut a row and apply it again; then lower the rows and raise the site."""
    site_operations.apply_site(life, node, rows, 0.6, 0.6, 15)
    operations.wait(life, 3)
    with suppress(Skip):
        site_operations.cut_row(life, node, "row:a", 0.5)
        site_operations.apply(life, node, 15, options="")
        site_operations.apply_site(life, node, rows, 0.15, 0.7, 15)


@operation("operators", 2, node=NODES, key=(ADMIN, "ops"))
def static_load(life: Cluster, node: str, key: str) -> None:
    """Add a pump to a node's rack, or remove it."""
    server = budgeted_server(life, node)
    toggle_slot(life, server, "pump", "--static 40W", key)


def toggle_slot(life: Cluster, server: Server, slot: str, options: str, key: str = ADMIN) -> None:
    """Add a slot to a server's rack and then install its load, or remove both in reverse order."""
    config = life.config(server.rack)
    is_added = not (config and config.layout.slot(slot))
    change = f"add {server.rack} {slot} {options}" if is_added else f"remove {server.rack} {slot}"
    life.expected.installed.discard((server.rack, slot))
    outcome = life.sign(server, f"power slot {change} --yes --timeout 8s", key)
    if is_added and outcome.exit_code == 0:
        life.expected.installed.add((server.rack, slot))


@operation(
    "operators",
    6,
    node=NODES,
    via=NODES,
    change=("cut", "raise", "pump", "freeze"),
    ratio=(0.2, 0.7),
)
def fork(life: Cluster, node: str, via: str, change: str, ratio: float) -> None:
    """Change NODE's rack, with `ops` if it exists, while VIA's gets a budget on another branch."""
    if budgeted_server(life, node) is budgeted_server(life, via):
        raise Skip
    key = "ops" if life.key_folder("ops").exists() else ADMIN
    with forked(life, node), suppress(Skip):
        if change == "pump":
            static_load(life, node, key)
        elif change == "freeze":
            operations.freeze(life, node, "rack", 0)
        else:
            operations.budget(life, node, 0.2 if change == "cut" else 0.7, 0, key, 0)
        operations.budget(life, via, ratio, 0, ADMIN, 0)


@operation("operators", 0.2, node=NODES, records=(1100,))
def long_log(life: Cluster, node: str, records: int) -> None:
    """Repeat the budget of a node's rack, as weeks of automation do."""
    server = budgeted_server(life, node)
    config = life.config(server.rack)
    keys = load_operator(life.key_folder(ADMIN)).operator_keys
    if not (config and keys and server.member) or len(server.member.peer.roster.log.heads) > 1:
        raise Skip
    command = BudgetSet(
        domain_id=config.domain_id, budget_watts=config.budget_watts, peak_watts=config.peak_watts
    )
    kind, body = encode_power_command(command)
    log = server.member.peer.roster.log
    parts = []
    if keys.operator.operator_id not in log.operators:
        raise Skip
    last = log.records[-1]
    for _ in range(records):
        record = replace(
            last.record,
            sequence=last.record.sequence + 1,
            previous=last.hash,
            statement=OpaqueCommand(kind=kind, body=body),
            signed_by=keys.operator.operator_id,
        )
        last = sign_record(record, keys.signer)
        parts.append(encode_membership_record(last))
    host = server.member
    agent = server.agent
    assert agent is not None

    async def store() -> None:
        CURRENT.set(agent)
        host.submit(host.peer.merge_records(parts, None, host.now))

    life.loop.call(store)
    life.sign(server, "cluster operator list")  # lets the model read the log
    life.disturb(seconds=5)
    operations.wait(life, 3)


def _verdicts(life: Cluster, server: Server, domain: str) -> dict[str, bool]:
    """Return whether each view on a server says that a domain needs attention."""
    status = life.run(server, f"power status {domain} --json")
    rows = life.run(server, f"power site status {domain} --json").document.get("domains")
    is_bad = bool(status.exit_code)
    # The exit code is also about the node, so prefer the domain's own entry.
    for domain_status in status.document.get("currencies", ()):
        if domain_status["currency"] == domain_id_of(domain):
            unmet = domain_status.get("unmet_conditions", ())
            has_fault = any(condition["severity"] != "info" for condition in unmet)
            is_bad = domain_status["grade"] == "C" or bool(domain_status["alarms"]) or has_fault
    verdicts = {f"power status on {server.name}": is_bad}
    if rows:
        verdicts[f"site status on {server.name}"] = needs_attention(rows[0])
    return verdicts


@operation("operators", 3, node=NODES, domain=("r01", "r02", *DOMAINS))
def compare_views(life: Cluster, node: str, domain: str) -> None:
    """Check that the views of a domain agree on a node and, while all agents run, on all nodes."""
    servers = [life.running(node)]
    if life.expected.budget(domain).watts == inf or not life.rack(domain):
        raise Skip
    is_whole = not (life.network.isolated or life.destroyed)
    if is_whole and all(map(life.is_current, life.servers.values())):
        servers = list(life.servers.values())
    verdicts: dict[str, bool] = {}

    def agree() -> bool:
        for server in servers:
            verdicts.update(_verdicts(life, server, domain))
        return len(set(verdicts.values())) == 1

    for _ in range(_VERDICT_SECONDS // 2):
        if agree():
            return
        operations.wait(life, 2)
    bad = ", ".join(view for view, is_bad in verdicts.items() if is_bad)
    life.fail("one-verdict", f"{domain} needs attention only according to {bad}")
