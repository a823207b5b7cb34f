"""`esnode power capacity`: how many more nodes fit in a rack, and at what speed."""

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click
from click.core import ParameterSource

from esnode.base.clock import unix_seconds
from esnode.cli.power.capacity.recorded import (
    describe_recording,
    recording_options,
    with_recording_options,
)
from esnode.cli.power.client import watts_option
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.html_output import with_html, write_html
from esnode.cli.shared.options import (
    exits_on_error,
    query_endpoint,
)
from esnode.cli.shared.params import folded
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo, progress_line

if TYPE_CHECKING:
    from esnode.model.documents.capacity import CapacityRanking, RackCapacity

_LATEST_SECONDS = 1e10
"""A Unix time after any log, in the year 2286."""


@click.command()
@click.argument("rack", required=False, callback=lambda ctx, param, word: word)  # may be a path
@click.argument("more_files", nargs=-1, metavar="")
@click.option(
    "--add",
    "added",
    type=click.IntRange(0, 200),
    metavar="N",
    help="Show up to N more nodes. Implies --wide, which goes on until the floors no longer fit.",
)
@click.option("--budget", metavar="WATTS", help="Assume this budget instead of the rack's.")
@click.option(
    "--peak", metavar="WATTS", help="Assume this peak. Default: the rack's, or none with --budget."
)
@click.option(
    "--fallback", metavar="WATTS", help="Assume this limit with a feed lost. Default: the rack's."
)
@click.option(
    "--second-feed",
    "with_second_feed",
    is_flag=True,
    help="Take the budget and peak as one feed's ratings, and show what fits with two feeds.",
)
@click.option(
    "--since",
    type=parse_since,
    default="7d",
    show_default=True,
    metavar="TIME",
    help="Start of the history to replay: an age or a UTC time (2026-11-30T12:00). "
    "Files are read whole by default.",
)
@click.option(
    "--until", metavar="TIME", help="End of the history, in the same forms. Default: now."
)
@click.option(
    "--by",
    "--group-by",
    metavar="LABEL",
    help="Rank all racks by their gain. LABEL names a GPU's rack; with agents it is `rack`.",
)
@with_recording_options
@click.option(
    "--wide", "is_wide", is_flag=True, help="Show all steps, node counts, set-ups and assumptions."
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.power_capacity/1, or esnode.power_capacities/1).",
)
@with_html
@click.pass_context
@exits_on_error
def capacity(
    ctx: click.Context,
    rack: str | None,
    added: int | None,
    budget: str | None,
    peak: str | None,
    since: float,
    as_json: bool,
    more_files: tuple[str, ...] = (),
    until: str | None = None,
    by: str | None = None,
    fallback: str | None = None,
    with_second_feed: bool = False,
    is_wide: bool = False,
) -> None:
    """Predict the speed and total work of RACK with more nodes or another budget.

    Compares esnode with fixed limits, and recommends a set-up. Replays the GPU demand that the
    rack's nodes have recorded (in shadow mode, under a budget, or with enable_local_tsdb), or else
    their present demand. RACK can also be a row or feed.
    RACK defaults to this node's rack. With --prometheus or --file, no agent is needed.
    With --by, the exit code is 1 if a rack is left out.

    \b
    esnode power capacity
    esnode power capacity r01 --add 2 --budget 40kW --since 1d
    esnode power capacity --prometheus http://prometheus:9090 --by rack --budget 25kW
    esnode power capacity --file logs/*.csv.gz --budget 12kW --peak 15kW
    """
    from esnode.cli.power.capacity.ranking import rank_racks, ranking_page, render_ranking
    from esnode.cli.power.capacity.screen import capacity_page, render_capacity, render_summary
    from esnode.cli.power.rack_reader import relay_endpoint
    from esnode.sdk import Agent
    from esnode.sdk.forecast.capacity import DomainParts, check_bounds, read_capacity

    watts = None if budget is None else watts_option("--budget", budget)
    peak_watts = None if peak is None else watts_option("--peak", peak)
    fallback_watts = None if fallback is None else watts_option("--fallback", fallback)
    if with_second_feed and fallback:
        fail("--second-feed calculates the fallback itself; omit --fallback", code=EXIT_USAGE)
    if with_second_feed and by and not rack:
        fail("--second-feed cannot rank racks; name one rack or row", code=EXIT_USAGE)
    recording = recording_options(ctx)
    if recording and (files := recording["files"]):
        if rack and _is_like_files(rack, files):  # the shell has expanded `--file *.csv`
            more_files = (rack, *more_files)
            rack = None
        recording["files"] = (*files, *more_files)
    elif more_files:
        fail(f"unexpected argument {more_files[0]}; name one RACK, or pass --file", code=EXIT_USAGE)
    period_ms = _period_ms(ctx, since, until, has_files=bool(recording and recording["files"]))
    rack = folded(ctx, ctx.command.params[0], rack)
    is_ranking = bool(by and not rack)
    with progress_line() as show:
        arguments: dict[str, Any] = {
            "budget_watts": watts,
            "peak_watts": peak_watts,
            "period_ms": period_ms,
            "added": (added or 0) if is_ranking else added,
            "on_progress": show,
            "fallback_watts": fallback_watts,
            "with_second_feed": with_second_feed,
        }
        if recording:
            if watts is None:
                fail("pass --budget WATTS: the power that the nodes share", code=EXIT_USAGE)
            check_bounds(watts, peak_watts, fallback_watts)
            document = describe_recording(recording, rack=rack, by=by, **arguments)
        elif by not in (None, "rack"):
            fail("agents can only be grouped with --by rack", code=EXIT_USAGE)
        else:
            endpoint = query_endpoint(ctx)
            parts = DomainParts(endpoint, relay_endpoint(ctx), period_ms)

            def read(name: str | None) -> RackCapacity:
                return read_capacity(endpoint, relay_endpoint(ctx), name, parts=parts, **arguments)

            if is_ranking:
                racks = [entry["id"] for entry in Agent(endpoint).cluster()["racks"]]
                document = rank_racks("rack", racks, read)
            else:
                document = read(rack)
    if not is_ranking:
        single = cast("RackCapacity", document)
        render = render_capacity if is_wide or added is not None else render_summary
        echo(json.dumps(single, indent=2) if as_json else render(single))
        write_html(ctx, lambda: capacity_page(single))
        return
    ranking = cast("CapacityRanking", document)
    echo(json.dumps(ranking, indent=2) if as_json else render_ranking(ranking))
    write_html(ctx, lambda: ranking_page(ranking))
    if ranking["skipped"]:
        ctx.exit(EXIT_DEGRADED)


def _is_like_files(word: str, files: tuple[str, ...]) -> bool:
    """Whether an argument is another log. A rack may have the name of its logs' folder."""
    path = Path(word)
    if path.is_dir():
        return not all(Path(file).resolve().is_relative_to(path.resolve()) for file in files)
    return path.exists() or path.suffix in {Path(file).suffix or None for file in files}


def _period_ms(
    ctx: click.Context, since: float, until: str | None, *, has_files: bool
) -> tuple[int, int]:
    """Return the start and end of the history. The default start moves back with --until."""
    now = unix_seconds()
    if since > now:
        fail("--since is in the future; pass an age such as 7d", code=EXIT_USAGE)
    # A log in local time can be ahead of UTC.
    end = _LATEST_SECONDS if has_files else now
    if until is not None:
        end = min(end, parse_since(until, "--until"))
    if ctx.get_parameter_source("since") is ParameterSource.DEFAULT:
        since = 0 if has_files else since - (now - end)
    if max(0, since) > end:
        fail("--until must be after --since", code=EXIT_USAGE)
    return max(0, int(1000 * since)), int(1000 * end)
