"""Series keys (`name{a="x"}`, with sorted labels) and the selectors that match them."""

import re
from collections.abc import Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadValue
from esnode.telemetry.metrics.render import escape_label

SELECTOR_CHARACTERS_MAX = 4096
METRIC_NAME = r"[a-zA-Z_:][a-zA-Z0-9_:]*"
LABEL_NAME = r"[a-zA-Z_][a-zA-Z0-9_]*"
_QUOTED = r'(?:[^"\\]|\\.)*'
# One label of a selector, with or without quotes, up to the next comma: `gpu="0",` or `gpu=0`.
_LABEL = re.compile(rf'\s*({LABEL_NAME})\s*=\s*(?:"({_QUOTED})"|([\w./:-]+))\s*(?:,\s*|\Z)')
# One selector, up to the next comma: `name`, `prefix*` or `*`, optionally with `{labels}`.
_SELECTOR = re.compile(
    rf'\s*({METRIC_NAME}\*?|\*)\s*(?:\{{((?:[^"}}]|"{_QUOTED}")*)\}}\s*)?(?:,\s*|\Z)'
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Selector:
    """A metric name or `prefix*`, with required labels. The prefix `esnode_` is optional."""

    name: str
    labels: Mapping[str, str]

    def matches(self, key: str) -> bool:
        """Whether the series is selected."""
        name = key.partition("{")[0]
        stem = self.name.removesuffix("*")
        spellings = (stem, f"esnode_{stem}")
        is_prefix = stem != self.name
        is_name_selected = name.startswith(spellings) if is_prefix else name in spellings
        if not is_name_selected:
            return False
        if not self.labels:
            return True
        _, labels = split_key(key)
        return self.labels.items() <= labels.items()


def series_key(name: str, labels: Mapping[str, str]) -> str:
    """Return the canonical text of a series."""
    pairs = ",".join(f'{label}="{escape_label(value)}"' for label, value in sorted(labels.items()))
    return f"{name}{{{pairs}}}" if pairs else name


def split_key(key: str) -> tuple[str, dict[str, str]]:
    """Return the name and labels of a series in exposition syntax."""
    name, _, labels = key.partition("{")
    return name, _parse_labels(labels[:-1])


def parse_selectors(text: str) -> list[Selector]:
    """Parse comma-separated selectors; an empty text selects everything. Raises `BadValue`."""
    if len(text) > SELECTOR_CHARACTERS_MAX:
        raise BadValue(f"is longer than {SELECTOR_CHARACTERS_MAX} characters")
    return [
        Selector(name=name, labels=_parse_labels(labels))
        for name, labels in _match_all(_SELECTOR, text.strip() or "*")
    ]


def _parse_labels(text: str) -> dict[str, str]:
    pairs = _match_all(_LABEL, text.strip())
    labels = {name: bare or _unescape(quoted) for name, quoted, bare in pairs}
    if len(labels) < len(pairs):
        raise BadValue("names a label twice; separate alternatives with a comma: a{x=1},a{x=2}")
    return labels


def _unescape(text: str) -> str:
    return re.sub(r"\\(.)", lambda match: "\n" if match[1] == "n" else match[1], text)


def _match_all(pattern: re.Pattern[str], text: str) -> list[Sequence[str]]:
    """Return the groups of consecutive matches, which must cover the whole text."""
    groups: list[Sequence[str]] = []
    position = 0
    while position < len(text):
        match = pattern.match(text, position)
        if match is None:
            raise BadValue('is not a metric selector; write NAME, PREFIX* or NAME{label="value"}')
        groups.append(match.groups(""))
        position = match.end()
    return groups
