"""`esnode metrics` and `esnode profiles`."""

import json
import sys

import click

from esnode.cli.shared.text import echo, echo_document

PROFILES = {
    "full": "every family that the agent serves",
    "basic": "about two dozen families for an overview",
    "gpu-only": "GPUs",
    "power-only": "power and energy: node, processors, baseboard controller",
}
"""Must match the agent's profile names."""


@click.command()
@click.argument("profile", type=click.Choice(list(PROFILES)), default="full")
@click.option(
    "--dashboard",
    type=click.Choice(["node", "rack", "fleet"]),
    help="Print a Grafana dashboard instead. Needs no agent.",
)
@click.option("--alert-rules", is_flag=True, help="Print the rules for Prometheus instead.")
@click.pass_context
def metrics(
    ctx: click.Context, profile: str, dashboard: str | None = None, alert_rules: bool = False
) -> None:
    """Print the metrics that the agent serves, in Prometheus' text format.

    \b
    esnode metrics                all of them
    esnode metrics gpu-only       only the GPUs
    esnode metrics | grep watts
    esnode metrics --dashboard rack > rack.json
    """
    if dashboard and alert_rules:
        raise click.UsageError("pass either --dashboard or --alert-rules")
    if dashboard or alert_rules:
        from importlib.resources import files

        name = f"{dashboard}.json" if dashboard else "alerts.yaml"
        echo_document(
            files("esnode").joinpath(f"telemetry/metrics/monitoring/{name}").read_text("utf-8")
        )
        return
    from esnode.cli.shared.options import read_agent
    from esnode.client import fetch

    response = read_agent(ctx, lambda endpoint: fetch(endpoint, f"/metrics?profile={profile}"))
    echo_document(response.text)


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.profiles/1).")
def profiles(*, as_json: bool) -> None:
    """List the metric profiles that `esnode metrics` accepts.

    Efficiency profiles are listed by `esnode policy status`.

    \b
    esnode profiles
    esnode metrics power-only
    """
    if as_json:
        rows = [{"name": name, "selects": text} for name, text in PROFILES.items()]
        echo(json.dumps({"schema": "esnode.profiles/1", "profiles": rows}, indent=2))
        return
    for name, text in PROFILES.items():
        echo(f"{name:<12}{text}")
    if sys.stdout.isatty():
        echo("\nThese select metrics. For efficiency profiles, see `esnode policy status`.")
