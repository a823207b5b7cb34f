"""Encodes and decodes a job's spec for the journal, whichever release has stored it. No I/O."""

import json
from typing import Any

from cluster.base.structs import replace
from esnode.base.inputs.errors import BadValue
from esnode.jobs.model.field_variables import FIELD_VARIABLES
from esnode.jobs.model.job import InvalidJobTransition
from esnode.jobs.model.spec import KEYS, JobSpec, SpecKey
from esnode.jobs.model.spec_parser import SpecRefused, document_of, plain_value, spec_of
from esnode.jobs.model.variables import shared_environment


def encode_stored_spec(spec: JobSpec) -> str:
    """Encode a spec for the journal."""
    return json.dumps(document_of(spec), separators=(",", ":"))


def decode_stored_spec(text: str) -> JobSpec:
    """Decode a spec stored in the journal. Raises `InvalidJobTransition`."""
    try:
        return stored_spec_of(json.loads(text))
    except (ValueError, SpecRefused) as error:
        raise InvalidJobTransition(f"a job's spec in the journal cannot be read: {error}") from None


def stored_spec_of(document: object) -> JobSpec:
    """Parse the document of a stored spec. Raises `SpecRefused`."""
    spec = spec_of(document, keeps_unknown_fields=True)
    for variable, path in FIELD_VARIABLES.items():
        spec = _restore_field(spec, variable, KEYS[path])
    return replace(spec, environment=shared_environment(spec.environment))


def _restore_field(spec: JobSpec, variable: str, key: SpecKey) -> JobSpec:
    """Turn a stored variable back into its field.

    The releases that stored it let a user set it too. It therefore stays a variable unless the
    result is a valid spec, which those releases would have stored in exactly this way.
    """
    environment = dict(spec.environment)
    text = environment.pop(variable, None)
    if text is None:
        return spec
    try:
        value = key.parse(text)
        changes: dict[str, Any] = {key.attribute: value, "environment": tuple(environment.items())}
        restored = spec_of(document_of(replace(spec, **changes)), keeps_unknown_fields=True)
    except BadValue, SpecRefused:
        return spec
    return restored if _variable_text(key, value) == text else spec


def _variable_text(key: SpecKey, value: Any) -> str | None:
    """Return how a release up to 0.13.0 wrote a value as a variable; None if it never did."""
    if value == key.default or (key.path == "checkpoint.path" and not value.startswith("/")):
        return None
    plain = plain_value(key, value)
    if isinstance(plain, list):
        return ",".join(plain)
    return f"{plain}W" if key.path == "power.limit" else str(plain)
