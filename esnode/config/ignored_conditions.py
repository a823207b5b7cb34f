"""Parses `ignore_conditions`. Imported by `esnode --help`, so the kinds are imported on use."""

import re

from esnode.base.inputs.errors import BadValue
from esnode.config import values

ENTRIES_MAX = 256
ENTRY_CHARACTERS_MAX = 1024
_GPU_ID = re.compile(r"[^\s,]{8,}")
"""A UUID, or the PCI address by which the kernel log names a GPU."""


def parse_ignored_conditions(value: object) -> tuple[str, ...]:
    """Return the entries in their standard spelling, without repeats."""
    if isinstance(value, list | tuple) and len(value) > ENTRIES_MAX:
        raise BadValue(f"has more than {ENTRIES_MAX} entries; name kinds without their parts")
    if isinstance(value, str) and value.lstrip().startswith("["):
        return parse_ignored_conditions(_toml_list(value))
    if isinstance(value, str):
        return parse_ignored_conditions([item for item in value.split(",") if item.strip()])
    return tuple(dict.fromkeys(values.list_of(_parse_entry)(value)))


def _toml_list(text: str) -> object:
    """Read the printed line's value, which an operator may copy into a variable or a flag."""
    import tomllib

    try:
        return tomllib.loads(f"entries = {text}")["entries"]
    except tomllib.TOMLDecodeError, RecursionError:
        raise BadValue('is not a list; write ["swap", "gpu_fault:0"] or swap,gpu_fault:0') from None


def _parse_entry(value: object) -> str:
    from esnode.model.readings.ignoring.entries import GPU_INDEX, entry_of
    from esnode.model.readings.ignoring.kinds import DIAGNOSES, Parts

    if not isinstance(value, str) or not value.strip().isprintable():
        raise BadValue('is not KIND or KIND:PART, such as "hardware_degraded:FAN3"')
    if len(value) > ENTRY_CHARACTERS_MAX:
        raise BadValue(f"is longer than {ENTRY_CHARACTERS_MAX} characters")
    written_kind, colon, part = (text.strip() for text in value.partition(":"))
    kind = _parse_kind(written_kind)
    if colon and not part:
        raise BadValue(f'has no part after its colon; write "{kind}" for the whole node')
    if "*" in part:
        raise BadValue(f'has a wildcard; name each part, or write "{kind}" for all parts')
    if part and DIAGNOSES[kind] is Parts.NONE:
        raise BadValue(f'names a part, but {kind} applies to the whole node; write "{kind}"')
    is_gpu = GPU_INDEX.fullmatch(part) or _GPU_ID.fullmatch(part)
    if part and DIAGNOSES[kind] is Parts.GPUS and not is_gpu:
        raise BadValue(f'names no GPU; write its UUID or its index, such as "{kind}:0"')
    return entry_of(kind, part)


def _parse_kind(written: str) -> str:
    from esnode.model.readings.ignoring.kinds import DIAGNOSES, REFUSALS

    kind = written.lower().replace("-", "_")  # alerts spell a kind with hyphens
    if kind in DIAGNOSES:
        return kind
    if kind in REFUSALS:
        raise BadValue(f"cannot be ignored: {REFUSALS[kind]}")
    words = re.split(r"[\s;]+", kind)
    if len(words) > 1 and words[0] in DIAGNOSES:
        raise BadValue("is not a kind of condition; separate entries by commas, and a part by ':'")
    import difflib

    if near := difflib.get_close_matches(kind, [*DIAGNOSES, *REFUSALS], n=1):
        raise BadValue(f"is not a kind of condition; did you mean {near[0]}?")
    raise BadValue(
        "is not a kind of condition; write KIND or KIND:PART, as `esnode status` prints it"
    )
