"""`esnode power capacity` from Prometheus or from CSV files, without an agent."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from esnode.cli.power.client import watts_or_none
from esnode.cli.shared.context import EXIT_NOT_ALLOWED, EXIT_UNREACHABLE, EXIT_USAGE, fail

if TYPE_CHECKING:
    from esnode.recordings.matchers import Matcher
    from esnode.recordings.rack import RackOptions
    from esnode.recordings.series import SeriesSet

F = TypeVar("F", bound=Callable[..., Any])

_PROMETHEUS_OPTIONS = (
    ("--select", "MATCHERS", "Label matchers for the rack's GPUs."),
    ("--node-label", "LABEL", "The label that names a node, if it is not found."),
    ("--node-power", "METRIC", "The metric of whole nodes' draw, if it is not found."),
    ("--token-file", "FILE", "A bearer token."),
    ("--password-file", "FILE", "The password of the user in the URL."),
    ("--ca-file", "FILE", "Trust this CA instead of the system's."),
)
_RACK_OPTIONS = (
    ("--gpu-min", "WATTS", "The GPUs' lowest power limit."),
    ("--gpu-max", "WATTS", "The GPUs' highest power limit."),
    ("--recorded-limit", "WATTS", "The GPUs' power limit during the recording."),
    ("--rest", "WATTS", "A node's highest draw without its GPUs."),
    ("--efficiency", "PERCENT", "The power supplies' efficiency. Default: 92%."),
    ("--margin", "PERCENT", "The part of the budget that is never allocated. Default: 3%."),
)
_SECRET_BYTES_MAX = 16 << 10
_EFFICIENCY_RATIO_MIN = 0.5


def with_recording_options(command: F) -> F:
    """Add the options that name a recording and replace its assumptions."""
    option = partial(click.option, expose_value=False, callback=_remember)
    options = [
        option("--prometheus", metavar="URL", help="Read demand from this server."),
        option(
            "--file",
            "files",
            multiple=True,
            metavar="CSV",
            help="Read demand from nvidia-smi's or Grafana's CSV. Repeatable.",
        ),
        *(
            option(name, metavar=metavar, help=text)
            for name, metavar, text in (*_PROMETHEUS_OPTIONS, *_RACK_OPTIONS)
        ),
        option(
            "--job-size",
            type=click.Choice(["gpu", "node", "all"]),
            help="The GPUs that wait for each other. Default: by job labels, or else gpu.",
        ),
    ]
    for add in reversed(options):
        command = add(command)
    return command


def _remember(ctx: click.Context, option: click.Parameter, value: object) -> None:
    ctx.meta.setdefault(__name__, {})[option.name] = value


def recording_options(ctx: click.Context) -> dict[str, Any] | None:
    """Return the options if they name a recording. Exits if one of them would be ignored."""
    options: dict[str, Any] = ctx.meta.get(__name__, {})
    given = [f"--{key}".replace("_", "-") for key, value in options.items() if value]
    if not given:
        return None
    if options["prometheus"] and options["files"]:
        fail("use either --prometheus or --file", code=EXIT_USAGE)
    for name, _, _ in _PROMETHEUS_OPTIONS:
        if name in given and not options["prometheus"]:
            fail(f"{name} needs --prometheus URL", code=EXIT_USAGE)
    if not (options["prometheus"] or options["files"]):
        fail(f"{given[0]} needs --prometheus URL or --file CSV", code=EXIT_USAGE)
    return options


def describe_recording(
    options: dict[str, Any],
    *,
    rack: str | None,
    budget_watts: int,
    peak_watts: int | None,
    added: int | None,
    period_ms: tuple[int, int],
    on_progress: Callable[[str], None],
) -> dict[str, Any]:
    """Read the recording and return the capacity document."""
    from cluster.base.ids import NodeId
    from cluster.rack.ledger.commands import MARGIN_PPM_MAX, MILLION, Slot
    from cluster.rack.ledger.layout import Layout
    from esnode.cli.power.capacity_report import describe_capacity
    from esnode.cli.power.demand_reader import NodeReading
    from esnode.power.admin.genesis_file import MARGIN_PPM_DEFAULT
    from esnode.recordings import RecordingError, SourceForbids, SourceUnreachable
    from esnode.recordings.rack import Assumption, RecordedRack

    rack_options = _rack_options(options)
    margin = _ratio("--margin", options["margin"], 0, MARGIN_PPM_MAX / MILLION)
    margin_ppm = MARGIN_PPM_DEFAULT if margin is None else round(margin * MILLION)
    try:
        series = _read(options, period_ms, on_progress)
        recorded = RecordedRack(series, rack_options)
    except RecordingError as error:
        on_progress("")
        codes = {SourceForbids: EXIT_NOT_ALLOWED, SourceUnreachable: EXIT_UNREACHABLE}
        fail(str(error), code=codes.get(type(error), EXIT_USAGE))
    slots, readings = [], {}
    for number, (name, node) in enumerate(recorded.nodes.items()):
        node_id = NodeId(number.to_bytes(16, "big"))
        slots.append(Slot(name=name, floor_watts=round(node.demand.floor_watts), node_id=node_id))
        readings[node_id] = NodeReading(name=name, source="history", **node._asdict())
    layout = Layout(margin_ppm=margin_ppm, slots=tuple(slots))
    document = describe_capacity(
        rack or "", layout, budget_watts, peak_watts, readings, added, on_progress=on_progress
    )
    margin_text = f"{margin_ppm / 10_000:g} % of the budget, and no other load on it"
    assumptions = [*recorded.assumptions(), Assumption("margin", margin_text, "--margin")]
    if options["files"]:  # the other options need Prometheus
        changes = {"nodes": "--file", "node power": ""}
        assumptions = [a._replace(option=changes.get(a.subject, a.option)) for a in assumptions]
    return document | {
        "origin": series.origin,
        "assumptions": [one._asdict() for one in assumptions],
        "warnings": list(recorded.warnings()),
    }


def _read(
    options: dict[str, Any], period_ms: tuple[int, int], on_progress: Callable[[str], None]
) -> "SeriesSet":
    from esnode.recordings.csv_files import read_csv_files
    from esnode.recordings.prometheus import read_prometheus
    from esnode.recordings.prometheus_api import PrometheusApi
    from esnode.recordings.series import SeriesSet

    series = SeriesSet(options["node_label"])
    if options["files"]:
        read_csv_files(options["files"], series, since_ms=period_ms[0], on_progress=on_progress)
        return series
    matchers = _matchers("--select", options["select"] or "")
    name, brace, rest = (options["node_power"] or "").partition("{")
    meters = _matchers("--node-power", f"__name__={name.strip()}") if name.strip() else []
    meters += _matchers("--node-power", brace + rest)
    with PrometheusApi(
        options["prometheus"],
        token=_secret("--token-file", options["token_file"]),
        password=_secret("--password-file", options["password_file"]),
        ca_path=options["ca_file"],
    ) as api:
        read_prometheus(
            api,
            series,
            matchers=matchers,
            node_power=meters,
            period_ms=period_ms,
            on_progress=on_progress,
        )
    return series


def _rack_options(options: dict[str, Any]) -> "RackOptions":
    from esnode.recordings.rack import RackOptions

    return RackOptions(
        gpu_lowest_watts=watts_or_none("--gpu-min", options["gpu_min"]),
        gpu_highest_watts=watts_or_none("--gpu-max", options["gpu_max"]),
        recorded_limit_watts=watts_or_none("--recorded-limit", options["recorded_limit"]),
        rest_watts=watts_or_none("--rest", options["rest"]),
        efficiency_ratio=_ratio("--efficiency", options["efficiency"], _EFFICIENCY_RATIO_MIN, 1),
        job_size=options["job_size"],
    )


def _ratio(option: str, text: str | None, lowest: float, highest: float) -> float | None:
    from esnode.power.admin.quantities import BadQuantity, read_part

    if text is None:
        return None
    try:
        ratio = float(read_part(text))
    except BadQuantity as error:
        fail(f"{option} {error}", code=EXIT_USAGE)
    if not lowest <= ratio <= highest:
        fail(f"{option} must be between {lowest:.0%} and {highest:.0%}", code=EXIT_USAGE)
    return ratio


def _matchers(option: str, text: str) -> "list[Matcher]":
    from esnode.inputs.errors import shortened
    from esnode.recordings.matchers import parse_matchers

    if (matchers := parse_matchers(text)) is None:
        fail(
            f"{option} {shortened(text)!r} is not a list of label matchers; "
            """write e.g. 'Hostname=~"gpu-0[1-4]"'""",
            code=EXIT_USAGE,
        )
    return matchers


def _secret(option: str, path: str | None) -> str:
    from esnode.inputs.errors import BadDocument
    from esnode.inputs.files import read_file

    if path is None:
        return ""
    try:
        secret = read_file(path, _SECRET_BYTES_MAX).strip()
    except BadDocument as error:
        fail(f"{option} {path}: {error}", code=EXIT_USAGE)
    if not secret:
        fail(f"{option} {path}: is empty", code=EXIT_USAGE)
    return secret
