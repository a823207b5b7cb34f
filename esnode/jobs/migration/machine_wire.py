"""The wire format of a node's capacity report.

For mixed-version clusters, unknown fields are ignored and missing fields take their defaults.
"""

import json
from dataclasses import asdict

import msgspec

from cluster.base.errors import Malformed
from esnode.base.decoding import convert, parse_object
from esnode.federation.calls import Call
from esnode.federation.codecs import Codec
from esnode.jobs.migration.job_wire import decode_owner, encode_owner
from esnode.jobs.placement.rules.machine import NodeCapacity

_GPUS_MAX = 64
_SPEEDS_MAX = 32
_TEXT_CHARACTERS_MAX = 200
_NUMBER_MAX = 2.0**53
_MAY_BE_NEGATIVE = ("margin_celsius",)
_DIVISORS = ("supply_efficiency_ratio", "highest_watts")
"""The fields that must not be zero, because the scheduler divides by them."""
_SKIPPED = ("running", "labels", "resident")
"""The fields that are ignored if a peer sends them."""


def encode_machine(machine: NodeCapacity) -> bytes:
    """Encode a capacity report, without running jobs or labels."""
    document = {
        name: value for name, value in asdict(machine).items() if name not in ("running", "labels")
    }
    document["speeds"] = document["speeds"][-_SPEEDS_MAX:]
    return json.dumps(document, separators=(",", ":")).encode()


def decode_machine(data: bytes) -> NodeCapacity:
    """Decode and range-check a capacity report. Raises `Malformed`."""
    document = parse_object(data, Malformed)
    for name in _SKIPPED:
        document.pop(name, None)
    machine = convert(document, NodeCapacity, Malformed)
    _check_range("machine", msgspec.to_builtins(machine))
    return machine


CAPACITY = Call("machine", Codec(encode_owner, decode_owner), Codec(encode_machine, decode_machine))
"""The request names the job's user, because admission depends on the user."""


def _check_range(name: str, value: object) -> None:
    """Raise `Malformed` if the value of the field `name`, or one nested in it, is out of range."""
    is_valid = True
    if isinstance(value, dict):
        for field, item in value.items():
            _check_range(field, item)
    elif isinstance(value, tuple | list):
        is_valid = len(value) <= _GPUS_MAX
        for item in value:
            _check_range(name, item)
    elif isinstance(value, str):
        is_valid = len(value) <= _TEXT_CHARACTERS_MAX and value.isprintable()
    elif isinstance(value, int | float):
        lowest = -_NUMBER_MAX if name in _MAY_BE_NEGATIVE else 0
        is_valid = lowest <= value <= _NUMBER_MAX and (value != 0 or name not in _DIVISORS)
    if not is_valid:
        raise Malformed(f"{name}: value out of range")
