"""Compares one selector value with a GPU's tag or a workload's label."""

import re
from contextlib import suppress
from fnmatch import fnmatchcase

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.names import fold_name

_FOLDED_NAMES = ("node", "rack", "job", "kind", "load", "namespace", "pod", "qos")
"""These are lower-cased when they are created. Users, tags and pod labels keep their case."""
_CASELESS = ("hostname", "gpu_uuid", "gpu_model")


def value_matches(key: str, actual: str, expected: str) -> bool:
    """Whether a value matches a selector's pattern."""
    if key == "gpu_index":
        with suppress(BadValue):  # a wildcard
            return actual.isdecimal() and any(
                int(actual) in indices for indices in parse_indices(expected)
            )
    if key in _CASELESS:
        return fnmatchcase(fold_name(actual), fold_name(expected))
    return fnmatchcase(actual, expected) or (
        key in _FOLDED_NAMES and fnmatchcase(actual, fold_name(expected))
    )


def parse_indices(text: str) -> list[range]:
    """Parse ``0``, ``0-3`` or ``0,2-3``. Raises `BadValue`."""
    ranges = []
    for part in text.split(","):
        bounds = re.fullmatch(r" *([0-9]{1,4})(?: *- *([0-9]{1,4}))? *", part)
        indices = range(int(bounds[1]), int(bounds[2] or bounds[1]) + 1) if bounds else None
        if not indices:
            raise BadValue('is not a list of GPU indices; write e.g. 0, 0-3 or "0,2"')
        ranges.append(indices)
    return ranges
