"""`esnode power capacity` from Prometheus or from CSV files, without an agent.

The command predicts what esnode would gain in a rack from GPU power readings that the site has
recorded already. This module defines the options that name and interpret such a *recording*, reads
it with `esnode.power.recordings`, and gives it the form of readings from agents.
"""

import re
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.power.client import watts_or_none
from esnode.cli.shared.context import EXIT_NOT_ALLOWED, EXIT_UNREACHABLE, EXIT_USAGE, fail

if TYPE_CHECKING:
    from esnode.model.documents.capacity import CapacityOutlook, CapacityRanking, RackCapacity
    from esnode.power.recordings.log_table import LogOptions
    from esnode.power.recordings.logs import LogSource
    from esnode.power.recordings.matchers import Matcher
    from esnode.power.recordings.rack import RackOptions, RecordedRack
    from esnode.power.recordings.server import ServerSource


# Each option is (name, metavar, help).
_PROMETHEUS_OPTIONS = (
    ("--select", "MATCHERS", "Label matchers for the rack's GPUs."),
    ("--node-label", "LABEL", "The label that names a node, if it is not found."),
    ("--node-power", "METRIC", "The metric of whole nodes' draw, if it is not found."),
    ("--token-file", "FILE", "A bearer token."),
    ("--password-file", "FILE", "The password of the user in the URL."),
    ("--ca-file", "FILE", "Trust this CA instead of the system's."),
    ("--header", "'NAME: VALUE'", "An HTTP header, or @FILE with one on each line. Repeatable."),
)
_FILE_OPTIONS = (
    ("--columns", "NAMES", "All columns in order (time,gpu,power), or some by role (power=PWR)."),
    ("--time-format", "FORMAT", "The logs' times, as for strptime, if they are not recognised."),
    ("--interval", "DURATION", "The time between readings, for logs without times."),
    ("--gpus", "N", "The GPUs of a node, for logs that only list them in order."),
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


def with_recording_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that name a recording and replace its assumptions."""
    option = partial(click.option, expose_value=False, callback=_remember)
    options = [
        option("--prometheus", metavar="URL", help="Read demand from this server."),
        option(
            "--file",
            "files",
            multiple=True,
            metavar="PATH...",
            help="Read demand from these logs, folders or archives.",
        ),
        *(
            option(name, metavar=metavar, help=text, multiple=name == "--header")
            for name, metavar, text in (*_PROMETHEUS_OPTIONS, *_FILE_OPTIONS, *_RACK_OPTIONS)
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
    """Store an option in the context, so that the command needs no parameter for it."""
    ctx.meta.setdefault(__name__, {})[option.name] = value


def recording_options(ctx: click.Context) -> dict[str, Any] | None:
    """Return the options if they name a recording. Exits if one of them would be ignored."""
    # The options' callbacks have stored their values under this module's name.
    options: dict[str, Any] = ctx.meta.get(__name__, {})
    given = [f"--{key}".replace("_", "-") for key, value in options.items() if value]
    if not given:
        return None
    if options["prometheus"] and options["files"]:
        fail("use either --prometheus or --file", code=EXIT_USAGE)
    for name, _, _ in _PROMETHEUS_OPTIONS:
        if name in given and not options["prometheus"]:
            fail(f"{name} needs --prometheus URL", code=EXIT_USAGE)
    for name, _, _ in _FILE_OPTIONS:
        if name in given and not options["files"]:
            fail(f"{name} needs --file PATH", code=EXIT_USAGE)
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
    by: str | None = None,
    fallback_watts: int | None = None,
    with_second_feed: bool = False,
) -> RackCapacity | CapacityRanking:
    """Read the recording and return the capacity document; with only `by`, that of all racks.

    Racks are told apart by the label that `by` names, or else by `rack`. A named rack is described
    if the label has that value. Without a name, all values of the label are ranked. Otherwise all
    selected series count as one rack, unless that contradicts `by` or the series' own labels.
    """
    from cluster.power.ledger.commands import MARGIN_PPM_MAX, MILLION
    from esnode.cli.power.capacity.ranking import rank_racks
    from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
    from esnode.power.recordings import RecordingError, SourceForbids, SourceUnreachable
    from esnode.power.recordings.labels import describe_labels, value_of
    from esnode.power.recordings.rack import RecordedRack
    from esnode.power.recordings.series import SeriesSet
    from esnode.sdk import InvalidRequest

    rack_options = _rack_options(options)
    label = by or "rack"
    margin = _ratio("--margin", options["margin"], 0, MARGIN_PPM_MAX / MILLION)
    margin_ppm = MARGIN_PPM_DEFAULT if margin is None else round(margin * MILLION)
    exit_codes_by_error = {SourceForbids: EXIT_NOT_ALLOWED, SourceUnreachable: EXIT_UNREACHABLE}
    for option, name in (("--by", by), ("--node-label", options["node_label"])):
        if name and not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", name):
            fail(f"{option} must be the name of one label, such as rack", code=EXIT_USAGE)

    def describe(name: str, *, is_group: bool = True) -> RackCapacity:
        """Describe the series whose label has this value; all series unless `is_group`."""
        series = SeriesSet(options["node_label"])
        if name and not (is_group or options["select"] or options["files"]):
            series.warnings[f"No series has a rack label, so all nodes count as {name}."] = None
        source.read(series, (label, name) if is_group else None)
        document = _describe(
            RecordedRack(series, rack_options),
            options,
            name,
            margin_ppm,
            budget_watts,
            peak_watts,
            added,
            on_progress,
            fallback_watts,
            with_second_feed,
        )
        return {**document, "origin": series.origin}

    def describe_group(name: str) -> RackCapacity:
        """Describe one rack of a ranking. Only a failure of the source ends the ranking."""
        try:
            return describe(name)
        except RecordingError as error:
            if type(error) in exit_codes_by_error:
                raise
            raise InvalidRequest(str(error)) from error

    try:
        with ExitStack() as stack:
            source = _open(options, label, period_ms, on_progress, stack)
            label_sets = source.label_sets() if rack or by else []
            # The label's name and its values are matched without regard to case.
            names = (value_of(labels, label) for labels in label_sets)
            racks_by_lower_name = {name.lower(): name for name in names}
            keys = (key for labels in label_sets for key in labels)
            label = next((key for key in keys if key.lower() == label.lower()), label)
            if rack and rack.lower() in racks_by_lower_name:
                return describe(racks_by_lower_name[rack.lower()])
            if not rack and any(racks_by_lower_name):
                return rank_racks(label, sorted(racks_by_lower_name.values()), describe_group)
            # Counting all series as one rack would be wrong if the user named the label, or if the
            # series belong to other racks.
            if by or (any(racks_by_lower_name) and not options["select"]):
                raise RecordingError(
                    f"no GPU has the label {label}{f'={rack}' if rack else ''}. The labels are: "
                    f"{describe_labels(label_sets)}"
                )
            return describe(rack or "", is_group=False)
    except RecordingError as error:
        on_progress("")
        fail(str(error), code=exit_codes_by_error.get(type(error), EXIT_USAGE))


def _describe(
    recorded: RecordedRack,
    options: dict[str, Any],
    rack: str,
    margin_ppm: int,
    budget_watts: int,
    peak_watts: int | None,
    added: int | None,
    on_progress: Callable[[str], None],
    fallback_watts: int | None,
    with_second_feed: bool,
) -> RackCapacity:
    """Return the capacity document of a recorded rack, with a slot for each of its nodes."""
    from cluster.base.ids import NodeId
    from cluster.power.ledger.commands import Slot
    from cluster.power.ledger.layout import Layout
    from esnode.power.recordings.rack import Assumption
    from esnode.sdk.forecast.capacity_document import describe_capacity
    from esnode.sdk.forecast.demand import NodeReading
    from esnode.sdk.forecast.lost_feed import LostFeed

    slots = []
    readings = {}
    for number, (name, node) in enumerate(recorded.nodes.items()):
        node_id = NodeId(number.to_bytes(16, "big"))
        slots.append(Slot(name=name, floor_watts=round(node.demand.floor_watts), node_id=node_id))
        readings[node_id] = NodeReading(
            name=name,
            source="history",
            is_calibrated=bool(options["rest"]) if recorded.has_meter(name) else None,
            is_meter_assumed=not recorded.has_meter(name),
            limited=recorded.limited(name),
            is_limit_guessed=name in recorded.flat_tops,
            interval_ms=recorded.interval_ms,
            other_draw=recorded.other_draw(name),
            least_steps=recorded.least_steps(name),
            unread_gpu_count=len(recorded.unread_gpus.get(name, ())),
            **node._asdict(),
        )
    floor_watts = max(slot.floor_watts for slot in slots)
    for name in recorded.unread_nodes:
        node_id = NodeId(len(slots).to_bytes(16, "big"))
        slots.append(Slot(name=name, floor_watts=floor_watts, node_id=node_id))
        readings[node_id] = NodeReading(name=name, reason="no usable reading")
    layout = Layout(margin_ppm=margin_ppm, slots=tuple(slots))
    document = describe_capacity(
        rack,
        layout,
        budget_watts,
        peak_watts,
        readings,
        added,
        on_progress=on_progress,
        draw=recorded.draw(),
        lost_feed=LostFeed.of(
            None,
            budget_watts,
            peak_watts,
            planned_watts=fallback_watts,
            with_second_feed=with_second_feed,
        ),
    )
    _add_rollout_steps(document["outlook"], has_agents=recorded.is_from_esnode)
    margin_text = f"{margin_ppm / 10_000:g}% of the budget, and no other load on it"
    assumptions = [*recorded.assumptions(), Assumption("margin", margin_text, "--margin")]
    if options["files"]:  # the other options need Prometheus
        changes = {"nodes": "--file", "node power": ""}
        assumptions = [
            assumption._replace(option=changes.get(assumption.subject, assumption.option))
            for assumption in assumptions
        ]
    return {
        **document,
        "assumptions": [
            {"subject": subject, "text": text, "option": option}
            for subject, text, option in assumptions
        ],
        "warnings": list(recorded.warnings()),
    }


def _add_rollout_steps(outlook: CapacityOutlook, *, has_agents: bool) -> None:
    """Extend a recommendation for a site that does not enforce a budget yet."""
    if not (steps := outlook["recommendation"]["steps"]):
        return
    later = outlook["recommendation"]["later_steps"]
    steps = [step for step in steps if step not in later]
    if not outlook["are_limits_lifted"]:  # otherwise, the last step already enforces
        steps.append('On every node, set `power_control = "enforce"`.')
    *preparations, set_budget, enforce = steps
    shadow_mode = 'shadow mode (`power_control = "observe"`)'
    start = f"Install esnode on every node in {shadow_mode}, and form a cluster."
    if has_agents:
        start = f"Put every node's agent in {shadow_mode}, and form a cluster unless they have one."
    outlook["recommendation"]["steps"] = [
        f"{start} Keep any present GPU limits.",
        *preparations,
        f"Check that every node is in shadow mode, with its usual GPU limits. {set_budget}",
        "Observe a typical week, and check the prediction in `esnode report --since 7d`.",
        f"{enforce} Then resolve any unmet condition that `esnode power status` lists.",
        *later,
    ]


def _open(
    options: dict[str, Any],
    label: str,
    period_ms: tuple[int, int],
    on_progress: Callable[[str], None],
    stack: ExitStack,
) -> LogSource | ServerSource:
    """Open the logs or the Prometheus server that the options name."""
    from esnode.power.recordings.log_files import find_logs
    from esnode.power.recordings.logs import LogSource
    from esnode.power.recordings.prometheus_api import PrometheusApi
    from esnode.power.recordings.server import ServerSource

    if options["files"]:
        log_options = _log_options(options, label)
        return LogSource(find_logs(options["files"], stack), log_options, period_ms, on_progress)
    matchers = _matchers("--select", options["select"] or "")
    name, brace, rest = (options["node_power"] or "").partition("{")
    meters = _matchers("--node-power", f"__name__={name.strip()}") if name.strip() else []
    meters += _matchers("--node-power", brace + rest)
    api = PrometheusApi(
        options["prometheus"],
        token=_secret("--token-file", options["token_file"]),
        password=_secret("--password-file", options["password_file"]),
        ca_path=options["ca_file"],
        headers=_headers(options.get("header", ())),
    )
    return ServerSource(stack.enter_context(api), matchers, meters, period_ms, on_progress)


def _headers(values: tuple[str, ...]) -> dict[str, str]:
    headers = {}
    for value in values:
        text = _secret("--header", value[1:]) if value.startswith("@") else value
        for line in filter(None, map(str.strip, text.splitlines())):
            if not (match := re.fullmatch(r"([A-Za-z0-9_-]+) *[:=] *([!-~][ -~]*)", line)):
                fail("--header must be ASCII, as in 'X-Scope-OrgID: TENANT'", code=EXIT_USAGE)
            headers[match[1]] = match[2]
    return headers


def _log_options(options: dict[str, Any], label: str) -> LogOptions:
    """Validate the options that describe a log file, and exit if one is invalid."""
    from esnode.base.clock import unix_seconds
    from esnode.base.inputs.errors import BadValue
    from esnode.base.inputs.quantities import parse_seconds
    from esnode.power.recordings.log_columns import parse_columns
    from esnode.power.recordings.log_table import LogOptions

    columns = options.get("columns") or ""
    time_format = options.get("time_format") or ""
    interval = options.get("interval") or ""
    gpus = options.get("gpus") or ""

    try:
        parse_columns(columns)
    except BadValue as error:
        fail(f"--columns {error}", code=EXIT_USAGE)
    try:
        seconds = parse_seconds(interval, bare_unit="s") if interval else 0
    except BadValue as error:
        fail(f"--interval {error}", code=EXIT_USAGE)
    if interval and not 0.001 <= seconds <= 3600:
        fail("--interval must be between 1ms and 1h", code=EXIT_USAGE)
    if gpus and not re.fullmatch("[1-9][0-9]?", gpus):
        fail("--gpus must be a number from 1 to 99", code=EXIT_USAGE)

    # The start of the present day in UTC; a day has 86,400 seconds.
    midnight_ms = int(unix_seconds()) // 86400 * 86_400_000
    return LogOptions(
        columns, time_format, round(1000 * seconds), int(gpus or 0), label, midnight_ms
    )


def _rack_options(options: dict[str, Any]) -> RackOptions:
    from esnode.power.recordings.rack import RackOptions

    return RackOptions(
        gpu_lowest_watts=watts_or_none("--gpu-min", options["gpu_min"]),
        gpu_highest_watts=watts_or_none("--gpu-max", options["gpu_max"]),
        recorded_limit_watts=watts_or_none("--recorded-limit", options["recorded_limit"]),
        rest_watts=watts_or_none("--rest", options["rest"]),
        efficiency_ratio=_ratio("--efficiency", options["efficiency"], _EFFICIENCY_RATIO_MIN, 1),
        job_size=options["job_size"],
    )


def _ratio(option: str, text: str | None, lowest: float, highest: float) -> float | None:
    from esnode.power.budgets.quantities import BadQuantity, read_part

    if text is None:
        return None
    try:
        ratio = float(read_part(text))
    except BadQuantity as error:
        fail(f"{option} {error}", code=EXIT_USAGE)
    if not lowest <= ratio <= highest:
        fail(f"{option} must be between {lowest:.0%} and {highest:.0%}", code=EXIT_USAGE)
    return ratio


def _matchers(option: str, text: str) -> list[Matcher]:
    from esnode.base.inputs.errors import shortened
    from esnode.power.recordings.matchers import parse_matchers

    if (matchers := parse_matchers(text)) is None:
        fail(
            f"{option} {shortened(text)!r} is not a list of label matchers; "
            """write e.g. 'Hostname=~"gpu-0[1-4]"'""",
            code=EXIT_USAGE,
        )
    return matchers


def _secret(option: str, path: str | None) -> str:
    """Return the contents of a secret's file; "" without a path."""
    from esnode.base.inputs.errors import BadDocument
    from esnode.base.inputs.files import read_file

    if path is None:
        return ""
    try:
        secret = read_file(path, _SECRET_BYTES_MAX).strip()
    except BadDocument as error:
        fail(f"{option} {path}: {error}", code=EXIT_USAGE)
    if not secret:
        fail(f"{option} {path}: is empty", code=EXIT_USAGE)
    return secret
