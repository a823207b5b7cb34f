"""Names GPUs in the node's own messages as its tables do: by index."""

import re
from collections.abc import Mapping

from cluster.base.structs import replace
from cluster.status.conditions import Condition

_NAMED_GPU = re.compile(r"(?:\b(?:GPU|gpu) |^|(?<=, )|(?<!\S)(?=GPU-[\w-]+: ))(GPU-[\w-]+)")
"""Matches a UUID that names a GPU in a sentence or a list. One in a suggested command must stay."""


def with_indices(text: str, names: Mapping[str, str]) -> str:
    """Replace ``GPU <uuid>`` with ``GPU <index>``. `names` has the indices by UUID."""

    def named(match: re.Match[str]) -> str:
        name = names.get(match[1])
        return f"GPU {name}" if name else match[0]

    return _NAMED_GPU.sub(named, text)


def with_gpu_named(condition: Condition, names: Mapping[str, str]) -> Condition:
    """Return a condition whose message names its GPU, if it is about one."""
    message = with_indices(condition.message, names)
    symptom = with_indices(condition.symptom, names)
    if condition.subject in names and f"GPU {names[condition.subject]}" not in message:
        message = f"GPU {names[condition.subject]}: {message or condition.text}"
        symptom = symptom and f"GPU {names[condition.subject]}: {symptom}"
    cause = with_indices(condition.cause, names)
    return replace(condition, message=message, symptom=symptom, cause=cause)
