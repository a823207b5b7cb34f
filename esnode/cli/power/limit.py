"""`esnode power limit`: lower rack budgets for a while."""

import json
from fractions import Fraction
from typing import TYPE_CHECKING

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.power.client import (
    PowerContext,
    exits_on_rejection,
    fetch_power_context,
    watts_option,
    with_wait,
)
from esnode.cli.power.limit_report import report
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_NOT_ALLOWED, EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, note, now_unix_seconds, with_yes
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from cluster.identity.limit_records import Period
    from cluster.identity.operator_records import SignedRecord
    from esnode.cli.cluster.admission import OperatorSession
    from esnode.power.curtailment.plan import RackTarget


@click.group(cls=CommandGroup)
def limit() -> None:
    """Lower rack budgets for a while: a grid event, a tariff, a UPS on battery.

    A limit only lowers, the lowest wins, and it ends by itself.

    \b
    esnode power limit add --all --reduce 30% --for 2h --reason "utility request"
    esnode power limit list
    esnode power limit report 3f9c01ab
    """


@limit.command()
@click.argument("racks", nargs=-1, metavar="[RACK]...")
@click.option("--all", "is_all", is_flag=True, help="Limit the total of all racks of this key.")
@click.option("--to", metavar="WATTS", help="The limit of each RACK, or the total with --all.")
@click.option("--reduce", metavar="PERCENT", help="Instead of --to: this much below the budget.")
@click.option(
    "--from", "start", default="now", metavar="TIME", help="When the limit is met; default: now."
)
@click.option("--until", metavar="TIME", help="When recovery starts.")
@click.option("--for", "duration", metavar="TIME", help="Instead of --until: a duration.")
@click.option(
    "--ramp",
    default="0s",
    metavar="TIME",
    help="Lower gradually for this long before --from, and recover as slowly.",
)
@click.option("--daily", "is_daily", is_flag=True, help="Repeat at the same local time every day.")
@click.option(
    "--mean",
    "is_mean",
    is_flag=True,
    help="Limit each minute's metered mean draw instead of the caps, which sheds less work.",
)
@click.option("--reason", required=True, metavar="TEXT", help="Shown in status and the timeline.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
@exits_on_rejection
def add(
    ctx: click.Context,
    /,
    racks: tuple[str, ...],
    is_all: bool,
    to: str | None,
    reduce: str | None,
    start: str,
    until: str | None,
    duration: str | None,
    ramp: str,
    is_daily: bool,
    reason: str,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    is_mean: bool = False,
    **keys: str | None,
) -> None:
    """Limit the power of racks for a period.

    With --all, the total is divided over the racks in proportion to their budgets above the floors.
    A time of day needs a zone: '17:00 Europe/Berlin', 2027-01-15T17:00Z. +30m means in 30 minutes.

    A limit that cannot be met still applies as far as it can, and the exit code is 1. With --yes
    the slowdown is not predicted, so that the cut waits for no other node.

    \b
    esnode power limit add r01 --to 12kW --for 2h --reason "feed B repair"
    esnode power limit add r01 --reduce 15% --mean --for 3h --reason "demand response"
    esnode power limit add --all --reduce 30% --from +15m --for 3h --ramp 5m --reason "grid event"
    esnode power limit add --all --reduce 20% --from "17:00 Europe/Berlin" --until 20:00 \\
      --daily --reason "peak tariff"
    """
    from cluster.base.ids import RackId
    from cluster.identity.limit_records import LimitAdded, limit_id
    from esnode.cli.power.limit_preview import metered_racks, preview_limit, shortfalls
    from esnode.cli.power.limit_progress import follow_limit
    from esnode.cli.shared.operator_log import limit_records, post_records
    from esnode.power.curtailment.periods import plan_periods

    if bool(racks) == is_all:
        fail("name the racks to limit, or pass --all, but not both", code=EXIT_USAGE)
    target, ramp_seconds, reason = _target(to, reduce), _ramp_seconds(ramp), _reason(reason)
    plan_periods(start, until, duration, is_daily=is_daily, now=now_unix_seconds())
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    context = fetch_power_context(session)
    targets, unlimited = _targets(session, context, racks, target)

    def terms_at(now: int) -> LimitAdded:
        periods = plan_periods(start, until, duration, is_daily=is_daily, now=now)
        return LimitAdded(
            rack_watts=tuple((RackId(one.rack), one.watts) for one in targets),
            periods=_within_lifetime(session, periods),
            ramp_seconds=ramp_seconds,
            reason=reason,
            is_mean=is_mean,
        )

    now = now_unix_seconds()
    terms = terms_at(now)
    limit_records(context.said, session.folder, terms, now_unix_seconds=now)  # checks the role
    regulated = metered_racks(context) if is_mean else ()
    problems = shortfalls(targets, unlimited, is_total=is_all, regulated=regulated)
    preview = preview_limit(session, context, targets, terms, predicts=dry_run or not is_sure)
    echo("\n".join((preview, *(f"! {line}" for line in problems))), err=as_json or not dry_run)
    if not dry_run:
        confirm("Add this limit?", is_sure=is_sure)
        now = now_unix_seconds()
        terms = terms_at(now)
        records = limit_records(context.said, session.folder, terms, now_unix_seconds=now)
        lines, added = post_records(session.endpoint, records), limit_id(records[-1].hash)
        accepted = {"schema": "esnode.operator_record/1", "accepted": True, "line": lines[-1]}
        echo(json.dumps(accepted | {"limit_id": added}, indent=2) if as_json else lines[-1])
        if not problems and terms.periods[0].start_unix_seconds <= now:
            problems = follow_limit(session.endpoint, context, targets, wait)
            for line in problems:
                note(f"! {line}; follow it with `esnode power limit report {added}`")
    ctx.exit(EXIT_DEGRADED if problems else 0)


def _target(to: str | None, reduce: str | None) -> int | Fraction:
    from esnode.power.admin.quantities import BadQuantity, read_part

    if (to is None) == (reduce is None):
        fail("a limit needs exactly one of --to WATTS and --reduce PERCENT", code=EXIT_USAGE)
    if to is not None:
        if "%" in to:
            fail("--to takes watts; for a part of the budget, use --reduce", code=EXIT_USAGE)
        return watts_option("--to", to)
    try:
        part = read_part(reduce)
    except BadQuantity as bad:
        fail(f"--reduce {bad}. For watts, use --to", code=EXIT_USAGE)
    if not part:
        fail("--reduce must be above 0%", code=EXIT_USAGE)
    if part == 1 and "%" not in str(reduce):
        fail("--reduce 1 is ambiguous; write 1% or 100%", code=EXIT_USAGE)
    return part


def _ramp_seconds(text: str) -> int:
    from cluster.identity.limit_records import RAMP_SECONDS_MAX
    from esnode.cli.cluster.status import seconds_of

    seconds = int(seconds_of("--ramp", text))
    if seconds > RAMP_SECONDS_MAX:
        fail(f"--ramp can be at most {RAMP_SECONDS_MAX // 3600}h", code=EXIT_USAGE)
    return seconds


def _reason(text: str) -> str:
    from cluster.identity.operator_records import NOTE_CHARACTERS_MAX

    text = " ".join(text.split())
    if not (0 < len(text) <= NOTE_CHARACTERS_MAX and text.isprintable()):
        fail(f"--reason needs 1 to {NOTE_CHARACTERS_MAX} printable characters", code=EXIT_USAGE)
    return text


def _targets(
    session: "OperatorSession",
    context: PowerContext,
    racks: tuple[str, ...],
    target: int | Fraction,
) -> tuple[list["RackTarget"], list[str]]:
    """Return each rack's limit, and the racks that --all leaves out because they have no budget."""
    from esnode.power.admin.budgets import find_domain_config
    from esnode.power.curtailment.plan import RackTarget, divide_limit, target_watts

    names = dict.fromkeys(name.removeprefix("rack:") for text in racks for name in text.split(","))
    if other := next((name for name in names if ":" in name), None):
        fail(f"{other} is not a rack; limit the racks that it feeds", code=EXIT_USAGE)
    if names:
        configs = [find_domain_config(one, context.domain_configs, context.racks) for one in names]
        return [RackTarget(one, target_watts(one.budget_watts, target)) for one in configs], []
    own = session.folder.operator_keys
    budgeted = {
        rack: context.domain_configs.get(domain_id)
        for rack, domain_id in context.rack_domains.items()
        if own is None or own.operator.permissions.covers([rack])
    }
    if not any(budgeted.values()):
        fail(
            "no rack of this key has a power budget; create one with `esnode power budget set`",
            code=EXIT_DEGRADED,
        )
    targets = divide_limit([config for config in budgeted.values() if config], target)
    return targets, [rack for rack, config in budgeted.items() if config is None]


def _within_lifetime(
    session: "OperatorSession", periods: "tuple[Period, ...]"
) -> "tuple[Period, ...]":
    """End the limit when the key expires, as every agent requires."""
    from esnode.power.curtailment.periods import cut_periods
    from esnode.runtime.times import utc_text

    own = session.folder.operator_keys
    window = session.folder.authority.certificate.window if own is None else own.operator.window
    kept = cut_periods(periods, window.end_unix_seconds)
    if not kept:
        verb = "expired" if window.end_unix_seconds <= now_unix_seconds() else "expires"
        fail(
            f"the key {verb} at {utc_text(window.end_unix_seconds)}, before the limit "
            "starts; create another with `esnode cluster operator add`",
            code=EXIT_NOT_ALLOWED,
        )
    return kept


@limit.command("list")
@click.option("--all", "is_all", is_flag=True, help="Include limits that are over.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_limits/1).")
@click.pass_context
@exits_on_error
def list_(ctx: click.Context, is_all: bool, as_json: bool) -> None:
    """List the active and coming limits of all racks.

    \b
    esnode power limit list
    """
    from esnode.cli.power.limit_report import fetch_limits
    from esnode.cli.shared.options import query_endpoint
    from esnode.display.limits import limit_table
    from esnode.power.status_limits import OVER

    document = fetch_limits(query_endpoint(ctx))
    known = document["limits"]
    document["limits"] = [one for one in known if is_all or one["state"] not in OVER]
    if as_json:
        echo(json.dumps(document, indent=2))
    elif document["limits"]:
        echo(limit_table(document["limits"]))
        for rack in sorted(
            {r for one in document["limits"] for r in one.get("unenforced_racks", ())}
        ):
            note(
                f"! Limits are NOT enforced in rack {rack}, because it has no power budget. "
                f"Set one with `esnode power budget set {rack} WATTS`."
            )
    else:
        echo("No limit is active or coming." + (" --all lists earlier ones." if known else ""))


@limit.command()
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option("--mine", is_flag=True, help="Cancel every limit of this key, if there are any.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def cancel(
    ctx: click.Context,
    /,
    ids: tuple[str, ...],
    mine: bool,
    is_sure: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """End limits now. Recovery follows their ramps.

    \b
    esnode power limit cancel 3f9c01ab
    esnode power limit cancel --mine --yes
    """
    from cluster.identity.limit_records import LimitCancelled
    from esnode.cli.power.limit_report import find_limit
    from esnode.cli.shared.operator_log import fetch_log, limit_records, post_records, verify_log
    from esnode.display.limits import limit_table
    from esnode.power.status_limits import describe_limit

    if bool(ids) == mine:
        fail("give the IDs from `esnode power limit list`, or --mine", code=EXIT_USAGE)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    log = verify_log(fetch_log(session.endpoint), session.folder.authority)
    known, now = {one.id: one for one in log.limit_log.limits}, now_unix_seconds()
    own = session.folder.operator_keys
    signer = session.folder.authority.cluster_id if own is None else own.operator.operator_id
    named = {find_limit(known, text) for text in ids}
    chosen = [
        one
        for one in known.values()
        if (one.id in named or (mine and bytes(one.signed_by) == bytes(signer)))
        and one.is_pending(now)
    ]
    if not chosen:
        line = "nothing to cancel: " + (
            f"{', '.join(sorted(named))} already ended or was cancelled"
            if named
            else "this key has no active or coming limit"
        )
        unchanged = {"schema": "esnode.operator_record/1", "accepted": False, "line": line}
        echo(json.dumps(unchanged, indent=2) if as_json else line)
        return

    def sign_all() -> "list[SignedRecord]":
        commands = (
            LimitCancelled(limit_hash=one.hash, planned_end_unix_seconds=one.terms.end_unix_seconds)
            for one in chosen
        )
        at = now_unix_seconds()
        signed = (limit_records(log, session.folder, one, now_unix_seconds=at) for one in commands)
        return list(dict.fromkeys(record for records in signed for record in records))

    sign_all()  # checks the role for every limit before any is cancelled
    note(limit_table([describe_limit(one, now) for one in chosen]))
    confirm(f"Cancel {'this limit' if len(chosen) == 1 else 'these limits'}?", is_sure=is_sure)
    print_accepted(post_records(session.endpoint, sign_all()), as_json=as_json)


limit.add_command(report)
