"""Removes the variables of a job that cannot start again, because any of them may be a secret.

A digest takes their place, so that two jobs can still be compared. No I/O.
"""

import hashlib
import json
from collections.abc import Mapping
from functools import lru_cache

from cluster.base.structs import replace
from esnode.jobs.model.caller import CALLER_VARIABLES, SCRIPTS_VARIABLE
from esnode.jobs.model.spec import JobSpec

_Variable = tuple[str, str]
_KEPT_NAMES = frozenset(CALLER_VARIABLES) - {SCRIPTS_VARIABLE}
"""The facts about the caller stay. A script's text can contain a secret, like a variable."""


def variables_digest(environment: Mapping[str, str]) -> str:
    """Return a digest of the user's own variables, without the facts about the caller."""
    own = sorted(pair for pair in environment.items() if pair[0] not in CALLER_VARIABLES)
    return hashlib.sha256(json.dumps(own).encode()).hexdigest()


def has_variables(spec: JobSpec | None) -> bool:
    """Whether `without_variables` would remove anything."""
    return spec is not None and any(name not in _KEPT_NAMES for name, _ in spec.environment)


def without_variables(spec: JobSpec) -> JobSpec:
    """Return the spec with only the facts about its caller."""
    kept = tuple(pair for pair in spec.environment if pair[0] in _KEPT_NAMES)
    return replace(spec, environment=shared_environment(kept))


@lru_cache(maxsize=64)
def shared_environment(environment: tuple[_Variable, ...]) -> tuple[_Variable, ...]:
    """Return an equal environment that shares its memory with those of recent jobs.

    The runs of a sweep may differ in one variable, so single variables are shared too.
    """
    return tuple(map(_shared_variable, environment))


@lru_cache(maxsize=1024)
def _shared_variable(variable: _Variable) -> _Variable:
    return variable
