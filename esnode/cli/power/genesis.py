"""`esnode power create`: create a rack's first budget from a file or interactively.

The first budget record of a rack is called its *genesis*.
"""

from pathlib import Path

import click

from esnode.base.inputs import limits
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import load_document
from esnode.cli.cluster.admission import operator_session, with_signing_options
from esnode.cli.power.client import read_power, with_wait
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import confirm, exits_on_error, query_endpoint, with_yes
from esnode.cli.shared.plans import apply_plan
from esnode.cli.shared.text import echo
from esnode.sdk.base.context import fetch_context
from esnode.sdk.base.errors import parsing_response

FILE_BYTES_MAX = limits.FILE_BYTES_MAX


@click.command()
@click.option("--file", "file", metavar="FILE", help="Rack file: TOML, YAML or JSON, by extension.")
@click.option("--wizard", is_flag=True, help="Prompt for each value.")
@click.option("--propose", is_flag=True, help="Print a file made from the running cluster.")
@click.option("--rack", metavar="RACK", help="For --wizard and --propose; default: the local rack.")
@click.option("--budget", "budget", metavar="WATTS", help="For --propose: 52000, 52kW.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def genesis(
    ctx: click.Context,
    /,
    file: str | None,
    wizard: bool,
    propose: bool,
    rack: str | None,
    budget: str | None,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    **keys: str | None,
) -> None:
    """Create a rack's power budget with custom slots, floors and initial shares.

    Each slot always reserves a floor: its machine's idle draw at the lowest power limits. The rest
    of the budget, less a margin, is divided into shares that nodes trade. A load without an agent
    is static and reserved in full. The command shows a preview before signing, and can be run only
    once per rack.

    \b
    esnode power create --propose > r01.toml     from the running cluster; edit it
    esnode power create --file r01.toml --dry-run
    esnode power create --file r01.toml
    esnode power create --wizard --rack r01
    """
    from esnode.cli.power.previews import preview_genesis
    from esnode.sdk.power.budgets import explaining_floors, plan_custom_budget
    from esnode.sdk.previews.slowdown import preview_budget_slowdown
    from esnode.views.text.power.slowdown import slowdown_text

    if sum((file is not None, wizard, propose)) != 1:
        fail("pass exactly one of --file FILE, --wizard, or --propose", code=EXIT_USAGE)
    if propose:
        _print_proposal(ctx, rack, budget)
        return
    if budget is not None or (file is not None and rack is not None):
        fail(
            "--budget requires --propose, and --rack cannot be combined with --file",
            code=EXIT_USAGE,
        )
    from esnode.power.budgets.genesis_file import read_rack_spec

    spec = None if file is None else read_rack_spec(load_mapping(Path(file)))
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    context = fetch_context(session)
    if spec is None:
        from esnode.cli.power.wizard import run_wizard

        spec = run_wizard(context, rack)
    with explaining_floors(session, context):
        plan = plan_custom_budget(context, spec)
    slowdown = slowdown_text(preview_budget_slowdown(session.endpoint, plan))
    echo(preview_genesis(plan.effect, slowdown), err=as_json or not dry_run)
    if not dry_run:
        confirm(f"Create the power budget of {plan.effect.genesis.domain_id}?", is_sure=is_sure)
        apply_plan(session, plan, as_json=as_json, wait_seconds=seconds_of("--wait", wait))


def load_mapping(path: Path) -> dict[str, object]:
    """Load a rack file, or exit with a usage error."""
    from esnode.power.budgets.genesis_file import NAME_PATHS

    try:
        document = load_document(path, verbatim=NAME_PATHS)
    except BadDocument as error:
        fail(f"{path}: {error}", code=EXIT_USAGE)
    if not isinstance(document, dict):
        fail(f"{path}: expected a mapping with rack, budget and slots", code=EXIT_USAGE)
    return document


def _print_proposal(ctx: click.Context, rack: str | None, budget: str | None) -> None:
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS
    from esnode.power.budgets.genesis_text import write_proposal
    from esnode.power.budgets.inventory import read_machines
    from esnode.power.budgets.proposal import propose, read_local_bounds
    from esnode.power.budgets.quantities import BadQuantity, read_watts

    try:
        watts = None if budget is None else read_watts(budget)
    except BadQuantity as error:
        fail(f"--budget {error}", code=EXIT_USAGE)
    endpoint = query_endpoint(ctx)
    cluster = fetch(endpoint, CLUSTER_STATUS)
    power = read_power(endpoint)
    with parsing_response(endpoint.shown):
        machines = read_machines(cluster)
        local_bounds = read_local_bounds(power)
    proposal = propose(rack or str(power["rack"]), machines, local_bounds, budget_watts=watts)
    echo(write_proposal(proposal), nl=False)
