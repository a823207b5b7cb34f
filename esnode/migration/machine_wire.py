"""A machine as a place for work, to bytes and back.

Its own file because nodes of two versions tell each other how they are: what the other does not
know is passed over, what it left out has its default, and what cannot be is refused. It must not
know who asks.
"""

import json
from collections.abc import Mapping
from dataclasses import MISSING, asdict, fields
from typing import Any, TypeVar

from cluster.base.errors import Malformed
from esnode.workloads.scheduler.machine import GpuPlace, MachinePlace, PowerPlace

_GPUS_MAX = 64
_TEXT_CHARACTERS_MAX = 200
_NUMBER_MAX = 2.0**53
_MAY_BE_NEGATIVE = ("margin_celsius",)
_SKIPPED = ("gpus", "power", "running", "labels", "resident")
T = TypeVar("T", GpuPlace, PowerPlace, MachinePlace)


def encode_machine(machine: MachinePlace) -> bytes:
    """Without the jobs on it: whoever asks looks for what is free."""
    document = {
        name: value for name, value in asdict(machine).items() if name not in ("running", "labels")
    }
    return json.dumps(document, separators=(",", ":")).encode()


def decode_machine(data: bytes) -> MachinePlace:
    """How a node says that its machine is.

    Raises:
        Malformed: it says what cannot be.
    """
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        raise Malformed("not a machine") from None
    if not isinstance(document, Mapping):
        raise Malformed("not a machine")
    gpus = document.get("gpus", [])
    if not isinstance(gpus, list) or len(gpus) > _GPUS_MAX:
        raise Malformed("not a machine's GPUs")
    power = _read(PowerPlace, document.get("power", {}))
    if power.supply_efficiency_ratio <= 0.0:
        raise Malformed("supply_efficiency_ratio: a value that cannot be")
    read = tuple(_read(GpuPlace, one, holders=_texts(one, "holders")) for one in gpus)
    if any(gpu.highest_watts == 0.0 for gpu in read):
        raise Malformed("highest_watts: a value that cannot be")
    return _read(MachinePlace, document, gpus=read, power=power)


def _read(kind: type[T], document: object, **known: object) -> T:
    if not isinstance(document, Mapping):
        raise Malformed(f"not a {kind.__name__}")
    values: dict[str, Any] = dict(known)
    for one in fields(kind):
        if one.name in known or one.name in _SKIPPED:
            continue
        if one.name in document:
            values[one.name] = _value(str(one.type), document[one.name], one.name)
        elif one.default is MISSING and one.default_factory is MISSING:
            raise Malformed(f"a {kind.__name__} without {one.name}")
    return kind(**values)


def _value(wanted: str, value: object, name: str) -> object:
    """A value of the kind that its field is annotated with."""
    kinds = [one.strip() for one in wanted.replace("<class '", "").replace("'>", "").split("|")]
    if value is None and "None" in kinds:
        return None
    if isinstance(value, bool):
        if "bool" in kinds:
            return value
    elif isinstance(value, str):
        if "str" in kinds and len(value) <= _TEXT_CHARACTERS_MAX and value.isprintable():
            return value
    elif isinstance(value, int | float):
        is_sound = abs(value) <= _NUMBER_MAX and (value >= 0 or name in _MAY_BE_NEGATIVE)
        if is_sound and "float" in kinds:
            return float(value)
        if is_sound and "int" in kinds and isinstance(value, int):
            return value
    raise Malformed(f"{name}: a value that cannot be")


def _texts(document: object, name: str) -> tuple[str, ...]:
    found = document.get(name, []) if isinstance(document, Mapping) else None
    if not isinstance(found, list) or len(found) > _GPUS_MAX:
        raise Malformed(f"{name}: not a list of texts")
    return tuple(str(_value("str", one, name)) for one in found)
