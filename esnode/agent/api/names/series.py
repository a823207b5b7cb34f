"""Removes the labels that name users and jobs from metrics and from their history."""

import re
from collections.abc import Mapping

from esnode.agent.api.names.identifiers import is_generated_id, is_job_identifier

_NAMING_LABELS = frozenset({"user", "operator", "job_name", "pod", "namespace", "container"})
_NAMING_LABELS_BY_PREFIX = {
    "esnode_process_": "name",
    "esnode_gpu_process_": "process",
}
_MAY_NAME = re.compile(
    "|".join((*_NAMING_LABELS, *_NAMING_LABELS_BY_PREFIX, "job_id", "esnode_work_", "subject"))
)
_SAMPLE = re.compile(r'(\w+)\{((?:[^"}]|"(?:[^"\\]|\\.)*")*)\}(.*)', re.DOTALL)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


def has_name(metric: str, labels: Mapping[str, str]) -> bool:
    """Whether a series names a user or a job."""
    return any(_is_naming(metric, label, labels) for label in labels)


def _is_naming(metric: str, label: str, labels: Mapping[str, str]) -> bool:
    if not (value := labels[label]):
        return False
    if label == "job_id" or (label == "name" and metric.startswith("esnode_work_")):
        return not is_job_identifier(value, labels.get("kind"))  # a container's ID is its name
    if label == "subject" and metric.startswith("esnode_node_condition"):
        return not is_generated_id(value)
    return label in _NAMING_LABELS or any(
        metric.startswith(prefix) and label == naming
        for prefix, naming in _NAMING_LABELS_BY_PREFIX.items()
    )


def _split(line: str) -> tuple[str, str] | None:
    """Return a sample's series without names, and its value; None if it has no name."""
    if not _MAY_NAME.search(line) or (sample := _SAMPLE.fullmatch(line)) is None:
        return None
    metric, text, value = sample.groups()
    labels = dict(_LABEL.findall(text))
    kept = [
        f'{label}="{labels[label]}"' for label in labels if not _is_naming(metric, label, labels)
    ]
    if len(kept) == len(labels):
        return None
    return f"{metric}{{{','.join(kept)}}}" if kept else metric, value


def scrape_without_names(text: str) -> str:
    """Remove the labels from a scrape.

    Series that become equal are served once if their values agree. Otherwise none of them is, since
    any one value would be wrong for the rest.
    """
    lines = text.split("\n")
    changed = {index: parts for index, line in enumerate(lines) if (parts := _split(line))}
    values: dict[str, set[str]] = {}
    for series, value in changed.values():
        values.setdefault(series, set()).add(value)
    unchanged = {
        line.rpartition(" ")[0] for index, line in enumerate(lines) if index not in changed
    }
    kept = []
    for index, line in enumerate(lines):
        if index not in changed:
            kept.append(line)
            continue
        series, value = changed[index]
        if len(values.pop(series, ())) == 1 and series not in unchanged:
            kept.append(series + value)
    return "\n".join(kept)


def export_without_names(lines: str) -> str:
    """Omit the samples of named series from whole lines of a history export."""
    return "\n".join(line for line in lines.split("\n") if _split(line) is None)
