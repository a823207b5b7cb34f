"""Carries variables whose names a spec does not allow, such as bash's `BASH_FUNC_module%%`.

The name travels in hexadecimal, and the agent restores it at the job's start. No I/O.
"""

import re
from collections.abc import Mapping

from esnode.jobs.model.spec_values import VARIABLE_NAME

_ENCODED = re.compile(r"JOB_VARIABLE_((?:[0-9A-F]{2})+)_FOR_ESNODE")


def with_encoded_names(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables under names that a spec allows."""
    return {_encoded(name): value for name, value in variables.items()}


def with_real_names(variables: Mapping[str, str]) -> dict[str, str]:
    """Undo `with_encoded_names`."""
    return {_decoded(name): value for name, value in variables.items()}


def _encoded(name: str) -> str:
    if not _needs_encoding(name):
        return name
    return f"JOB_VARIABLE_{name.encode(errors='surrogateescape').hex().upper()}_FOR_ESNODE"


def _decoded(name: str) -> str:
    if match := _ENCODED.fullmatch(name):
        real = bytes.fromhex(match[1]).decode(errors="surrogateescape")
        # An ordinary name is never encoded, so none that the agent reserves can enter this way.
        if _needs_encoding(real):
            return real
    return name


def _needs_encoding(name: str) -> bool:
    is_possible = bool(name) and "=" not in name and "\0" not in name
    return is_possible and not VARIABLE_NAME.fullmatch(name)
