"""Export the preformatted metrics of the textfile collector."""

from collections.abc import Callable, Collection, Iterable, Iterator

from cluster.base.structs import replace
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.textfile import TextfileFamily, TextfileReading, TextfileStatus
from esnode.telemetry.metrics.model import Metric, MetricsView, Sample, Value, each, families

GROUP = "textfile"
Block = tuple[Metric, tuple[str, str], str]
"""A family, its headers in both formats, and its lines."""


def textfile_blocks(reading: TextfileReading | None, taken: Collection[str]) -> Iterator[Block]:
    """Yield textfile families, skipping names in `taken`: a duplicate would fail the scrape."""
    families = reading.families if reading else ()
    names = {family.name for family in families}.union(taken)
    for family in families:
        if family.name in taken:
            continue
        openmetrics_name = (
            family.name.removesuffix("_total") if family.kind == "counter" else family.name
        )
        # OpenMetrics treats `backups` and `backups_created` as parts of counter `backups_total`.
        if openmetrics_name != family.name and not names.isdisjoint(
            (openmetrics_name, f"{openmetrics_name}_created")
        ):
            openmetrics_name = family.name
            family = replace(family, kind="untyped")
        yield _block(family, openmetrics_name)


def _block(family: TextfileFamily, openmetrics_name: str) -> Block:
    name = family.name
    text = family.help or "Written by a script."
    kind = "unknown" if family.kind == "untyped" else family.kind
    metric = Metric(name=name, kind=family.kind, help=text, group=GROUP, read=lambda view: ())
    headers = (
        f"# HELP {name} {text}\n# TYPE {name} {family.kind}\n",
        f"# HELP {openmetrics_name} {_quoted(text)}\n# TYPE {openmetrics_name} {kind}\n",
    )
    lines = (
        f"{name}{{{labels}}} {value}\n" if labels else f"{name} {value}\n"
        for labels, value in family.samples
    )
    return metric, headers, "".join(lines)


def _quoted(text: str) -> str:
    """Escape quotes in an OpenMetrics help text."""
    return text.replace('"', '\\"')


def of_files(get: Callable[[TextfileStatus], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one series per textfile."""

    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for status in snapshot.textfile.files if snapshot.textfile else ():
            yield (status.file,), get(status)

    return each(expand)


def has_error(snapshot: Snapshot) -> Value:
    """Whether any textfile could not be exported, including broken links, as in node_exporter."""
    return bool(snapshot.textfile.absent) if snapshot.textfile else None


TEXTFILE = families(
    GROUP, ("file",),
    ("textfile_modified_time_seconds", "gauge", "Modification time (Unix) of a file in textfile_dir; an old value suggests that its script stopped running.", of_files(lambda f: f.modified_time_seconds)),
    ("textfile_served", "gauge", "1 if the file is exported, 0 if it has an invalid line; see /status for details.", of_files(lambda f: f.is_served)),
)  # fmt: skip
