"""`esnode power budget`: create, change or remove the power budget of a rack."""

import json
from typing import TYPE_CHECKING, Any

import click

from cluster.rack.units import WATTS_MAX, PowerDomainId
from esnode.cli.cluster.admission import (
    OperatorSession,
    operator_session,
    print_accepted,
    with_signing_options,
)
from esnode.cli.power.client import (
    PowerContext,
    exits_on_rejection,
    fetch_power_context,
    follow,
    poll_power_context,
    sign,
    watts_option,
    with_wait,
)
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from cluster.rack.ledger.domain_config import DomainConfig
    from esnode.power.admin.breakers import Breaker


@click.group(cls=CommandGroup)
def budget() -> None:
    """Create, change or remove the power budget of a rack. `esnode power status` shows it.

    \b
    esnode power budget set r01 48kW
    esnode power budget remove r01
    """


@budget.command("set")
@click.argument("rack")
@click.argument("watts", required=False)
@click.option("--breaker", metavar="AMPS", help="Instead of WATTS: use 80% of this rating.")
@click.option(
    "--volts",
    metavar="VOLTS",
    help="With --breaker: 208, 400LL (line to line) or 230LN (line to neutral).",
)
@click.option("--phases", type=click.Choice(["1", "3"]), help="With --breaker: number of phases.")
@click.option("--power-factor", metavar="RATIO", help="With --breaker: 0.5 to 1; 1 by default.")
@click.option(
    "--breaker-factor",
    metavar="RATIO",
    help="With --breaker: the part of the rating allowed continuously, 0.5 to 1. The default is "
    "the North American 80%.",
)
@click.option(
    "--peak",
    metavar="WATTS",
    help="Let caps total this much, and hold the mean draw of every minute within the budget. "
    "`breaker` means the full rating of --breaker.",
)
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@click.option("--if-changed", is_flag=True, help="Sign nothing if the budget has this value.")
@click.option(
    "--keep-cut", is_flag=True, help="For automation: never raise a budget that someone lowered."
)
@click.option(
    "--min-nodes",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Refuse to create a first budget until N nodes of the rack are reporting.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
@exits_on_rejection
def set_(
    ctx: click.Context,
    /,
    rack: str,
    watts: str | None,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    if_changed: bool = False,
    min_nodes: int = 0,
    peak: str | None = None,
    breaker: str | None = None,
    volts: str | None = None,
    phases: str | None = None,
    power_factor: str | None = None,
    keep_cut: bool = False,
    breaker_factor: str | None = None,
    **keys: str | None,
) -> None:
    """Set the power budget of RACK to WATTS, e.g. 52000 or 52kW.

    Previews node caps, GPU watts and the expected slowdown, and asks for confirmation. If the rack
    has no budget yet, creates one with a slot for each node. A budget below the floors is refused.
    If the operator log has forked, the lowest budget of its branches applies until this command is
    run.

    With --peak, WATTS is a continuous rating, as for a breaker. Nodes with a power meter then do
    more work. Without it, any earlier peak is removed.

    With --breaker, --volts and --phases, the budget is 80% of the breaker's rating, or
    --breaker-factor of it. The preview shows the arithmetic.

    RACK is a rack, or the full name of another power domain that `esnode power create` has
    created, e.g. feed-a:r01.

    \b
    esnode power budget set r01 48kW
    esnode power budget set r01 48kW --dry-run
    esnode power budget set r01 32kW --peak 40kW
    esnode power budget set r01 --breaker 60A --volts 208 --phases 3
    """
    from cluster.base.structs import replace
    from esnode.cli.power.genesis import enforcement
    from esnode.cli.power.previews import preview_budget, preview_restored_budget
    from esnode.cli.power.slowdown import budget_slowdown
    from esnode.power.admin.budgets import find_domain_config, plan_budget
    from esnode.power.admin.inventory import find_domain
    from esnode.power.admin.peaks import check_peak

    circuit = _read_circuit(watts, breaker, volts, phases, power_factor, breaker_factor)
    requested_watts = circuit.continuous_watts if circuit else watts_option("WATTS", watts or "")
    if requested_watts == WATTS_MAX:
        fail(f"{WATTS_MAX:,} W means no budget; use `esnode power budget remove`", code=EXIT_USAGE)
    peak_watts = _read_peak(peak, circuit)
    if circuit:
        echo(f"{circuit.arithmetic()}\n", err=as_json or not dry_run)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    if not dry_run:
        session.require_operator(rack.removeprefix("rack:"))
    context = fetch_power_context(session)
    name = rack.removeprefix("rack:")
    peak_notes: tuple[str, ...] = ()
    if peak_watts is not None:
        context = poll_power_context(
            session,
            context,
            lambda now: (
                now.power["rack"] != name
                or all(
                    node.node_id.hex() in now.power.get("peak_support", {})
                    for node in now.machines
                    if node.rack == name and node.is_reporting
                )
            ),
        )
        peak_notes = check_peak(
            name,
            requested_watts,
            peak_watts,
            config=context.all_domain_configs.get(PowerDomainId(f"rack:{name}")),
            machines=context.machines,
            support=context.power.get("peak_support", {}),
        )
    if name in context.racks and f"rack:{name}" not in context.all_domain_configs:
        reporting = sum(node.rack == name and node.is_reporting for node in context.machines)
        if reporting < min_nodes:
            fail(
                f"only {reporting} of {min_nodes} nodes of rack {name} are reporting; retry when "
                "the others have joined",
                code=EXIT_DEGRADED,
            )
        _create(
            session,
            context,
            name,
            requested_watts,
            dry_run=dry_run,
            is_sure=is_sure,
            as_json=as_json,
            wait=wait,
            peak_watts=peak_watts,
            peak_notes=peak_notes,
        )
        return
    config = find_domain_config(rack, context.all_domain_configs, context.racks)
    if keep_cut:
        requested_watts, peak_watts = _within_cut(
            session, context, config, requested_watts, peak_watts
        )
    is_same = (config.budget_watts, config.peak_watts) == (requested_watts, peak_watts)
    if is_same and (keep_cut or (if_changed and not context.other_ends)):
        line = (
            f"the budget of {config.domain_id} is already "
            f"{_budget_text(requested_watts, peak_watts)}"
        )
        _print_unchanged(line, as_json=as_json)
        return
    plan = plan_budget(
        config,
        requested_watts,
        known=find_domain(context.domains, config.domain_id),
        machines=context.machines,
        settles=() if keep_cut and not config.version.is_unanimous else context.other_ends,
        peak_watts=peak_watts,
    )
    plan = replace(plan, notes=(*plan.notes, *peak_notes))
    slowdown = budget_slowdown(session.endpoint, context.machines, config, plan)
    preview = preview_restored_budget if config.is_removed else preview_budget
    echo(preview(plan, context.names, slowdown), err=as_json or not dry_run)
    if dry_run:
        return
    parks = f", which parks {len(plan.parked)} nodes" if plan.parked else ""
    question = (
        f"Set the budget of {config.domain_id} to "
        f"{_budget_text(requested_watts, peak_watts)}{parks}?"
    )
    confirm(question, is_sure=is_sure)
    print_accepted(sign(session, context, plan.command), as_json=as_json)
    domain_id, version = config.domain_id, config.version.sequence
    if domain_id != f"rack:{context.power['rack']}" and not find_domain(context.domains, domain_id):
        note(
            f"note: check progress with `esnode power status --rack {domain_id.partition(':')[2]}`"
        )
        return

    def progress(power: dict[str, Any]) -> tuple[bool, str]:
        if config.is_removed:
            return enforcement(power, domain_id)
        return budget_progress(power, domain_id, version)

    if not follow(session.endpoint, wait, progress):
        note("note: not every node enforces the new budget yet; see `esnode power status`")


@budget.command()
@click.argument("rack")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
@exits_on_rejection
def remove(
    ctx: click.Context,
    /,
    rack: str,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Remove the power budget of RACK. Nothing then protects its breaker.

    Devices return to their original power limits, and the gates open. Slots and ledgers are kept,
    so `esnode power budget set` restores the budget.

    \b
    esnode power budget remove r01
    """
    from esnode.power.admin.budgets import find_domain_config
    from esnode.power.admin.removal import plan_removal

    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    if not dry_run:
        session.require_operator(rack.removeprefix("rack:"))
    context = fetch_power_context(session)
    config = find_domain_config(rack, context.all_domain_configs, context.racks)
    if config.is_removed:
        line = f"the budget of {config.domain_id} is already removed"
        _print_unchanged(line, as_json=as_json)
        return
    command, notes = plan_removal(
        config,
        machines=context.machines,
        support=context.power.get("peak_support", {}),
        settles=context.other_ends,
    )
    current = _budget_text(config.budget_watts, config.peak_watts)
    title = f"REMOVE BUDGET of {config.domain_id}: {current}"
    echo("\n".join([title, "", *(f"! {line}" for line in notes)]), err=as_json or not dry_run)
    if not dry_run:
        confirm(f"Remove the budget of {config.domain_id}?", is_sure=is_sure)
        print_accepted(sign(session, context, command), as_json=as_json)


def _within_cut(
    session: OperatorSession,
    context: PowerContext,
    config: "DomainConfig",
    watts: int,
    peak_watts: int | None,
) -> tuple[int, int | None]:
    from esnode.power.admin.cuts import cut_advice, within_cut

    own = session.folder.operator_keys
    allowed = within_cut(
        watts, peak_watts, config=config, log=context.said.log, signer=own.operator if own else None
    )
    if allowed != (watts, peak_watts):
        note(f"note: {cut_advice(config, watts, peak_watts)}")
    return allowed


def _print_unchanged(line: str, *, as_json: bool) -> None:
    unchanged = {"schema": "esnode.operator_record/1", "accepted": False, "line": line}
    echo(json.dumps(unchanged, indent=2) if as_json else line)


def _read_circuit(
    watts: str | None,
    amps: str | None,
    volts: str | None,
    phases: str | None,
    power_factor: str | None,
    breaker_factor: str | None,
) -> "Breaker | None":
    """Parse the breaker options; None if the budget is given in watts."""
    from esnode.power.admin.breakers import read_breaker

    if watts is not None and (amps, volts, phases, power_factor, breaker_factor) == (None,) * 5:
        return None
    if watts is not None or amps is None or volts is None or phases is None:
        fail(
            "pass either WATTS, or --breaker with --volts and --phases, e.g. `48kW` or "
            "`--breaker 60A --volts 208 --phases 3`",
            code=EXIT_USAGE,
        )
    return read_breaker(amps, volts, int(phases), power_factor, breaker_factor)


def _read_peak(peak: str | None, circuit: "Breaker | None") -> int | None:
    if peak is None:
        return None
    if peak.lower() == "breaker":
        if circuit is None:
            fail("--peak breaker needs --breaker; otherwise give watts", code=EXIT_USAGE)
        if circuit.continuous_watts >= circuit.rating_watts:
            fail("--breaker-factor leaves no room for a peak; omit --peak", code=EXIT_USAGE)
        return circuit.rating_watts
    watts = watts_option("--peak", peak)
    if circuit and watts > circuit.rating_watts:
        fail(
            f"--peak {watts:,} W is above the breaker's rating of {circuit.rating_watts:,} W; "
            "lower it, or pass `--peak breaker`",
            code=EXIT_USAGE,
        )
    return watts


def _budget_text(watts: int, peak_watts: int | None) -> str:
    return f"{watts:,} W" + ("" if peak_watts is None else f" with a peak of {peak_watts:,} W")


def _create(
    session: OperatorSession,
    context: PowerContext,
    rack: str,
    watts: int,
    *,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    peak_watts: int | None,
    peak_notes: tuple[str, ...],
) -> None:
    """Create the first budget of a rack from the figures that its nodes report."""
    from cluster.base.structs import replace
    from cluster.rack.ledger.commands import BudgetSet
    from esnode.cli.power.genesis import enforcement
    from esnode.cli.power.previews import preview_genesis
    from esnode.cli.power.slowdown import genesis_slowdown
    from esnode.power.admin.genesis import plan_genesis
    from esnode.power.admin.proposal import propose, read_local_bounds

    context = poll_power_context(
        session,
        context,
        lambda now: all(
            node.lowest_watts for node in now.machines if node.rack == rack and node.is_reporting
        ),
    )
    proposal = propose(rack, context.machines, read_local_bounds(context.power), budget_watts=watts)
    guessed = [slot for slot in proposal.slots if slot.machine.lowest_watts is None]
    if unknown := [slot.machine.name for slot in guessed if slot.machine.gpu_limit_watts is None]:
        fail(
            f"cannot propose a floor for {', '.join(unknown)}: no GPU power limits reported. Check "
            f"`esnode cluster status`, or edit the output of `esnode power genesis --propose "
            f"--rack {rack} --budget {watts}` and pass it to `esnode power genesis --file`",
            code=EXIT_DEGRADED,
        )
    plan = plan_genesis(proposal.spec, context.machines, context.domain_configs)
    notes = [f"the floor of {slot.machine.name} is an estimate: {slot.reason}" for slot in guessed]
    plan = replace(plan, notes=(*plan.notes, *notes, *peak_notes))
    slowdown = genesis_slowdown(session.endpoint, context.machines, plan, peak_watts)
    echo(preview_genesis(plan, slowdown, peak_watts), err=as_json or not dry_run)
    note(f"note: add switches and other loads with `esnode power slot add {rack} NAME --static W`")
    if dry_run:
        return
    confirm(
        f"Create a budget of {_budget_text(watts, peak_watts)} for rack {rack}?", is_sure=is_sure
    )
    accepted = sign(session, context, plan.genesis)
    if peak_watts is not None:  # if interrupted here, the rack has the stricter budget
        peak = BudgetSet(currency=plan.genesis.domain_id, budget_watts=watts, peak_watts=peak_watts)
        accepted += sign(session, fetch_power_context(session), peak)
    print_accepted(accepted, as_json=as_json)
    domain_id, is_local = plan.genesis.domain_id, context.power["rack"] == rack
    if not (
        is_local and follow(session.endpoint, wait, lambda power: enforcement(power, domain_id))
    ):
        note(f"note: enforcement is not confirmed yet; see `esnode power status --rack {rack}`")


def budget_progress(power: dict[str, Any], currency: str, before: int) -> tuple[bool, str]:
    """Return whether all nodes enforce a budget newer than `before`, and a progress line."""
    for domain in power["currencies"]:
        if domain["currency"] != currency:
            continue
        newest = domain["version"]
        if not isinstance(newest, int) or newest <= before:
            return False, "waiting for the local agent to load the budget"
        uncapped = [slot for slot in domain["slots"] if slot["state"] == "missing"]
        slots = [
            slot for slot in domain["slots"] if isinstance(slot["version"], int) or slot in uncapped
        ]
        behind = [
            slot
            for slot in slots
            if slot in uncapped or slot["is_behind"] or slot["version"] < newest
        ]
        line = f"{len(slots) - len(behind)} of {len(slots)} nodes enforce the new budget"
        names = ", ".join(str(slot["node"] or slot["slot"]) for slot in behind[:4])
        return not behind, f"{line}; waiting for {names}" if behind else line
    return False, "the local agent has not received the budget yet"
