"""The commands that preview and change profiles: plan, apply, rollback and delete."""

import json
from typing import TYPE_CHECKING

import click

from esnode.cli.policy.client import (
    Scope,
    fetch_or_exit,
    profile_or_exit,
    with_json,
    with_scope,
    with_yes,
)
from esnode.cli.policy.render import plan_sections, show
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import confirm, control_endpoint, exits_on_error, with_socket
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo
from esnode.model.documents.policies import PolicyChange, PolicyPlan
from esnode.model.routes.control import PLAN_POLICY

if TYPE_CHECKING:
    from esnode.cli.policy.outputs import PlanOutput


_file_option = click.option("-f", "--file", "named_file", metavar="FILE", help="Same as FILE.")


@click.command()
@click.argument("file", required=False)
@_file_option
@click.option(
    "--since", type=parse_since, metavar="TIME", help="Also backtest on local history, e.g. 24h."
)
@click.option("--cluster", is_flag=True, help="Preview `apply --cluster` on every node.")
@with_json
@with_socket
@click.pass_context
@exits_on_error
def plan(
    ctx: click.Context,
    file: str | None,
    named_file: str | None,
    since: float | None,
    cluster: bool,
    as_json: bool,
    socket_path: str | None,
) -> None:
    """Preview what an efficiency profile would do.

    Changes nothing, and exits with 0 even if there are violations.

    \b
      esnode policy plan thermal.yaml
      esnode policy plan thermal.yaml --since 24h
    """
    text, profile = profile_or_exit(file, named_file)
    endpoint = control_endpoint(ctx, socket_path)
    document = fetch_or_exit(endpoint, PLAN_POLICY, {"text": text, "cluster": cluster})
    output: PlanOutput = {**document, "backtest": []}
    if since is not None:
        from esnode.cli.policy.backtest import backtest_rows

        output["backtest"] = backtest_rows(endpoint, profile, document, since)
    if as_json and since is None:
        echo(json.dumps(document))
    else:
        show(output, plan_sections, as_json=as_json)


@click.command()
@click.argument("file", required=False)
@_file_option
@with_yes
@with_json
@with_scope
def apply(scope: Scope, file: str | None, named_file: str | None, **options: bool) -> None:
    """Apply an efficiency profile to this node or the cluster.

    The profile replaces the one with the same name and stays in force until deleted. Actions other
    than alerts need enforcement_mode = "enforce" on the node.

    \b
      esnode policy apply thermal.yaml
      esnode policy apply thermal.yaml --cluster -y
      esnode enforce -f thermal.yaml         the spelling of esnode-core
    """
    text, _ = profile_or_exit(file, named_file)
    _apply(scope, text, **options)


@click.command()
@click.argument("name")
@click.option("--to", "number", type=int, metavar="REVISION", help="Default: the previous one.")
@with_yes
@with_json
@with_scope
def rollback(scope: Scope, name: str, number: int | None, **options: bool) -> None:
    """Apply an earlier revision of a profile, or undo its deletion.

    \b
      esnode policy rollback thermal --to 2
    """
    earlier_texts = [
        revision["text"]
        for revision in scope.revisions(name)[:-1]
        if revision["text"] and number in (None, revision["revision"])
    ]
    if not earlier_texts:
        fail(
            f"Profile {name!r} has no such earlier revision applied to {scope}. See `esnode policy "
            "history`; cluster profiles need --cluster.",
            code=EXIT_USAGE,
        )
    _apply(scope, earlier_texts[-1], **options)


@click.command()
@click.argument("name")
@with_yes
@with_json
@with_scope
def delete(scope: Scope, name: str, is_sure: bool, as_json: bool) -> None:
    """Remove a profile and release its limits.

    \b
      esnode policy delete thermal --cluster
    """
    confirm(f"Delete profile {name} from {scope}?", is_sure=is_sure)
    _report(scope.store(name, ""), f"Profile {name} deleted from {scope}", as_json=as_json)


class _Applied(PolicyChange):
    plan: PolicyPlan


def _apply(scope: Scope, text: str, *, is_sure: bool, as_json: bool) -> None:
    """Preview a profile, ask for confirmation, and store it."""
    body = {"text": text, "cluster": scope.operator is not None}
    preview = fetch_or_exit(scope.endpoint, PLAN_POLICY, body)
    name = preview["name"]
    if not as_json:
        output: PlanOutput = {**preview, "backtest": []}
        show(output, plan_sections, as_json=False)
    confirm(f"Apply profile {name} to {scope}?", is_sure=is_sure)
    revision: _Applied = {**scope.store(name, text), "plan": preview}
    _report(revision, f"\nProfile {name} applied to {scope}", as_json=as_json)


def _report(revision: PolicyChange, outcome: str, *, as_json: bool) -> None:
    text = f"{outcome} (revision {revision['revision']}). See `esnode policy status`."
    echo(json.dumps(revision) if as_json else text)
