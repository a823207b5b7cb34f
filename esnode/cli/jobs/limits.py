"""`esnode job limits`: the cluster's queue order, and what each user may use."""

import json
import math

import click

from cluster.base import system
from cluster.migration.queue_rules import (
    EVERY_USER,
    LIMIT_RANGES,
    USER_CHARACTERS_MAX,
    QueueChange,
)
from esnode.base.inputs.errors import BadValue
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import (
    control_endpoint,
    exits_on_error,
    note,
    with_operator_folder,
    with_socket,
)
from esnode.cli.shared.plans import apply_plan, open_operator
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.text import echo
from esnode.jobs.model.time_limits import parse_time_limit, time_limit_text
from esnode.model.documents.jobs import QueueSettings
from esnode.model.routes.jobs import QUEUE_SETTINGS
from esnode.views.text.text import one_line, table

_NONE = "none"
_ORDERS = {
    "fair": "Among equal priorities, the user who holds the fewest GPUs goes next.",
    "submission": "Jobs of equal priority start in submission order.",
}


@click.command()
@click.option("--gpus", metavar="N|none", help="GPUs that a user's jobs may hold at once.")
@click.option("--priority", metavar="0..9|none", help="The highest priority that a user may give.")
@click.option(
    "--time",
    "time_limit",
    metavar="DURATION|none",
    help="The longest run time of a job, which a job without --time gets too.",
)
@click.option("--user", metavar="USER", help="Set an exception for one user.")
@click.option("--reset", is_flag=True, help="Drop the limits, or with --user that exception.")
@click.option(
    "--order",
    type=click.Choice(list(_ORDERS), case_sensitive=False),
    help="Among jobs of equal priority.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.job_limits/1; for a change, esnode.operator_record/1).",
)
@with_socket
@with_operator_folder
@click.pass_context
@exits_on_error
def limits(
    ctx: click.Context,
    /,
    gpus: str | None,
    priority: str | None,
    time_limit: str | None,
    user: str | None,
    order: str | None,
    *,
    reset: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Show the queue's order and each user's limits, or change them for the whole cluster.

    A change needs an operator key, and stops no running job.

    \b
      esnode job limits
      esnode job limits --gpus 4 --priority 5 --time 24h
      esnode job limits --user ada --gpus 8 --time none
      esnode job limits --order submission
    """
    from esnode.client.routes import fetch
    from esnode.sdk.jobs.queue_settings import plan_queue_change

    values = _parse_limits(gpus, priority, time_limit)
    if user is not None:
        _check_exception(user, has_change=bool(values or reset), order=order)
    if not (values or reset or order):
        settings = fetch(control_endpoint(ctx, keys["socket_path"]), QUEUE_SETTINGS)
        echo(json.dumps(settings, indent=2) if as_json else _settings_text(settings))
        return
    change = QueueChange(
        user=user or EVERY_USER,
        limits=values,
        is_reset=reset,
        is_fair=None if order is None else order == "fair",
    )
    if user and not reset and system.IS_LINUX and not is_remote(ctx):
        _warn_of_unknown_user(user)
    apply_plan(open_operator(ctx, keys), plan_queue_change(change), as_json=as_json)
    if not as_json:
        echo(_settings_text(fetch(control_endpoint(ctx, keys["socket_path"]), QUEUE_SETTINGS)))


def _check_exception(user: str, *, has_change: bool, order: str | None) -> None:
    if not 0 < len(user) <= USER_CHARACTERS_MAX or not user.isprintable() or {*user} & {*" ,"}:
        fail(f"--user: {user[:80]!r} is not one user name", code=EXIT_USAGE)
    if order:
        fail("--order applies to all users; set it without --user", code=EXIT_USAGE)
    if not has_change:
        fail("--user needs --gpus, --priority, --time or --reset", code=EXIT_USAGE)


def _warn_of_unknown_user(user: str) -> None:
    """Only a warning, because the account may exist on the other nodes."""
    try:
        system.find_user(user)
    except KeyError:
        note(
            f"warning: this machine has no account named {user!r}. A limit applies only to a "
            "user's exact name, and not to an ID or a group"
        )


def _parse_limits(
    gpus: str | None, priority: str | None, time_limit: str | None
) -> dict[str, int | None]:
    values: dict[str, int | None] = {}
    if gpus is not None:
        values["gpu_count"] = _parse_count("--gpus", gpus, LIMIT_RANGES["gpu_count"])
    if priority is not None:
        values["priority"] = _parse_count("--priority", priority, LIMIT_RANGES["priority"])
    if time_limit is not None:
        try:
            seconds = 0.0 if time_limit.lower() == _NONE else parse_time_limit(time_limit)
        except BadValue as error:
            fail(f"--time: {time_limit[:40]!r} {error}", code=EXIT_USAGE)
        values["run_seconds"] = math.ceil(seconds) or None
    return values


def _parse_count(option: str, text: str, allowed: range) -> int | None:
    if text.lower() in (_NONE, "unlimited"):
        return None
    if not (text.isascii() and text.isdecimal() and len(text) < 10 and int(text) in allowed):
        expected = f"a whole number from 0 to {allowed[-1]}, or {_NONE}"
        fail(f"{option}: {text[:40]!r} is not {expected}", code=EXIT_USAGE)
    return int(text)


def _settings_text(settings: QueueSettings) -> str:
    others = "every other user" if len(settings["limits"]) > 1 else "every user"
    rows = [
        (
            one_line(row["user"] or others),
            "any" if row["gpu_count"] is None else str(row["gpu_count"]),
            "any" if row["priority"] is None else str(row["priority"]),
            "any" if row["run_seconds"] is None else time_limit_text(row["run_seconds"]),
        )
        for row in sorted(settings["limits"], key=lambda row: row["user"] is None)
    ]
    order = _ORDERS.get(settings["order"], one_line(f"The order is {settings['order']}."))
    return f"{table(('USER', 'GPUS', 'PRIORITY', 'RUN TIME'), rows)}\n{order}"
