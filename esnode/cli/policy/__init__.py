"""`esnode policy` and `esnode efficiency`."""

import json
from typing import TYPE_CHECKING

import click

from esnode.base.inputs.errors import BadDocument
from esnode.cli.policy import changes, render
from esnode.cli.policy.client import (
    fetch_or_exit,
    fetch_revisions,
    profile_or_exit,
    read_profile,
    with_json,
)
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import control_endpoint, exits_on_error, query_endpoint, with_socket
from esnode.cli.shared.text import echo, echo_document
from esnode.model.documents.policies import PolicyHistory
from esnode.model.routes.control import (
    CLUSTER_POLICIES,
    EFFICIENCY,
    POLICY_HISTORY,
    POLICY_STATUS,
)
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.cli.policy.outputs import StatusOutput


@click.group(
    cls=CommandGroup,
    aliases={"ls": "status", "list": "status", "validate": "lint"},
    commands=[changes.plan, changes.apply, changes.rollback, changes.delete],
)
def policy() -> None:
    """Inspect and manage efficiency profiles.

    \b
      esnode policy lint thermal.yaml
      esnode policy apply thermal.yaml
      esnode policy status
      esnode control pause policy            stop acting; limits stay as they are
    """


@policy.command()
@click.argument("files", nargs=-1, required=True)
@click.option("--strict", is_flag=True, help="Exit with 1 if there are warnings.")
@with_json
@click.pass_context
def lint(ctx: click.Context, files: tuple[str, ...], strict: bool, as_json: bool) -> None:
    """Validate profiles without an agent. Exits with 2 if any is invalid.

    \b
      esnode policy lint profiles/*.yaml
    """
    results: list[dict[str, object]] = []
    exit_code = 0
    for file in files:
        try:
            error = None
            _, profile = read_profile(file)
            warnings = profile.warnings
        except BadDocument as invalid:
            error = str(invalid)
            warnings = ()
        results.append({"file": file, "error": error, "warnings": warnings})
        if error:
            exit_code = EXIT_USAGE
        elif strict and warnings:
            exit_code = max(exit_code, EXIT_DEGRADED)
        if not as_json:
            for warning in warnings:
                echo(one_line(f"{file}: warning: {warning}"), err=True)
            echo(one_line(f"{file}: {error or 'valid'}"), err=bool(error))
    if as_json:
        echo(json.dumps({"schema": "esnode.policy_lint/1", "files": results}))
    ctx.exit(exit_code)


@policy.command()
def schema() -> None:
    """Print the JSON Schema of profiles, for editors.

    \b
      esnode policy schema > profile.schema.json
    """
    from esnode.control.policy.schema import json_schema

    echo(json.dumps(json_schema(), indent=2))


@policy.command()
@with_json
@with_socket
@click.pass_context
@exits_on_error
def status(ctx: click.Context, as_json: bool, socket_path: str | None) -> None:
    """Show profiles, policy states, limits, and each node's firing policies and drift.

    Other nodes are shown once the cluster has a profile. Exits with 1 on errors or drift.
    With --agent URL, only that node is shown.

    \b
      esnode policy status --json
    """
    nodes = None
    if (ctx.find_root().obj or {}).get("agent_url"):
        endpoint = query_endpoint(ctx)
    else:
        endpoint = control_endpoint(ctx, socket_path)
        nodes = fetch_or_exit(endpoint, CLUSTER_POLICIES)["nodes"]
    document: StatusOutput = {**fetch_or_exit(endpoint, POLICY_STATUS), "nodes": nodes}
    render.show(document, render.status_sections, as_json=as_json)
    if document["errors"] or any(node["state"] != "in-sync" for node in nodes or ()):
        ctx.exit(EXIT_DEGRADED)


@policy.command()
@click.argument("file")
@with_socket
@click.pass_context
@exits_on_error
def diff(ctx: click.Context, file: str, socket_path: str | None) -> None:
    """Compare FILE with the profile in force. Exits with 1 if they differ.

    \b
      esnode policy diff thermal.yaml
    """
    import difflib

    text, profile = profile_or_exit(file)
    revisions = fetch_revisions(control_endpoint(ctx, socket_path), profile.name)
    current = next((revision["text"] for revision in revisions if revision["is_in_force"]), "")
    label = f"{profile.name} ({'in force' if current else 'not applied'})"
    lines = difflib.unified_diff(current.splitlines(), text.splitlines(), label, file, lineterm="")
    if output := "".join(f"{line}\n" for line in lines):
        echo_document(output)
        ctx.exit(EXIT_DEGRADED)


@policy.command()
@click.argument("name", required=False)
@with_json
@with_socket
@click.pass_context
@exits_on_error
def history(ctx: click.Context, name: str | None, as_json: bool, socket_path: str | None) -> None:
    """List the revisions of profiles. --json includes their text.

    \b
      esnode policy history thermal
    """
    revisions = fetch_revisions(control_endpoint(ctx, socket_path), name)
    document = PolicyHistory(schema=POLICY_HISTORY.schema, revisions=revisions)
    render.show(document, render.history_sections, as_json=as_json)


@click.command()
@with_json
@click.pass_context
@exits_on_error
def efficiency(ctx: click.Context, as_json: bool) -> None:
    """Show energy, tokens per joule and savings per job.

    PER UNIT is the energy saved per unit of work at the optimizer's limit.

    \b
      esnode efficiency --agent gpu-07:9100
    """
    document = fetch_or_exit(query_endpoint(ctx), EFFICIENCY)
    render.show(document, render.efficiency_sections, as_json=as_json)
