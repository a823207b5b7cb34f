"""`esnode power reconcile`: sign the records that keep racks as a file declares them."""

import time
from collections.abc import Iterator

import click

from cluster.power.domain_ids import is_rack_domain
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import parse_document, read_file
from esnode.base.text import watts_text
from esnode.cli.cluster.admission import operator_session
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import exits_on_error, with_operator_folder, with_socket
from esnode.cli.shared.text import echo
from esnode.power.budgets.declared import DeclaredRack, read_declared_racks
from esnode.power.site.file import Site, SiteDomain, declared_racks, is_site_document, parse_site
from esnode.power.wiring.model import Wiring
from esnode.sdk.base.progress import Progress
from esnode.sdk.base.text import budget_text
from esnode.sdk.power.reconciler import Reconciler

_QUICK_PASSES = 10
"""The passes after a signature that use the short interval, because most changes take several
records.
"""
_QUICK_SECONDS = 1.0
"""The short interval, and the lowest value of --interval."""


@click.command()
@click.argument("file")
@click.option(
    "--interval", default="10s", show_default=True, metavar="TIME", help="Time between checks."
)
@click.option("--dry-run", is_flag=True, help="Print the racks of FILE and exit.")
@with_socket
@with_operator_folder
@click.pass_context
@exits_on_error
def reconcile(
    ctx: click.Context, /, file: str, interval: str, dry_run: bool, **keys: str | None
) -> None:
    """Keep budgets and slots as FILE declares them, and give new nodes the reserved slots.

    Runs until it is stopped; the Helm chart runs it for `budgets`. It never raises a budget that
    someone lowered, retires a node or lowers a static load. Run one copy per cluster. Power capping
    does not depend on it.

    \b
    FILE is a site file (`esnode power site`) with `nodes` for each rack, or racks alone:
      r01: {power: 20kW, nodes: 4, peak: 25kW, static: {switch: 400W}}
    esnode power reconcile racks.yaml
    """
    racks, site = _load(file)
    seconds = max(seconds_of("--interval", interval), _QUICK_SECONDS)
    if dry_run:
        tables = (site or {}).values()
        other_domains = (table for table in tables if not is_rack_domain(table.domain_id))
        lines = [*map(_describe, racks), *map(_describe_domain, other_domains)]
        echo("\n".join([*lines, *_describe_wirings(site or {})]))
        return
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    session.on_progress = _print
    reconciler = Reconciler(session, racks, site)
    quick_passes = 1
    while True:
        quick_passes = _QUICK_PASSES if reconciler.step() else quick_passes - 1
        time.sleep(_QUICK_SECONDS if quick_passes >= 0 else seconds)


def _load(file: str) -> tuple[tuple[DeclaredRack, ...], Site | None]:
    """Return the racks of a file, and its site if it is a site file."""
    try:
        text = read_file(file)
        document = parse_document(text, file)
        if is_site_document(document):
            site = parse_site(text, file)
            return declared_racks(site), site
    except BadDocument as error:
        fail(f"{file}: {error}", code=EXIT_USAGE)
    if not isinstance(document, dict):
        fail(f"{file}: expected racks, e.g. r01: {{power: 20kW, nodes: 3}}", code=EXIT_USAGE)
    return read_declared_racks(document), None


def _describe(rack: DeclaredRack) -> str:
    parts = [f"budget {watts_text(rack.budget_watts)}", f"slots for nodes: {rack.nodes}"]
    if rack.peak_watts:
        parts.append(f"peak {watts_text(rack.peak_watts)}")
    parts += [f"{name} {watts_text(watts)}" for name, watts in sorted(rack.static_watts.items())]
    return f"{rack.rack}: {'; '.join(parts)}"


def _describe_domain(domain: SiteDomain) -> str:
    budget = budget_text(domain.budget_watts, domain.peak_watts)
    return f"{domain.name}: budget {budget}; {', '.join(domain.racks or domain.nodes)}"


def _describe_wirings(site: Site) -> Iterator[str]:
    for table in site.values():
        if (wiring := table.wiring.wiring) != Wiring():
            yield f"wiring of {table.name}: {wiring.summary()}"


def _print(progress: Progress) -> None:
    is_note = progress.kind == "note"
    echo(f"note: {progress}" if is_note else progress.message, err=is_note)
