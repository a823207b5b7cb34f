"""Every recorded peer RPC and setter message is read, and written back byte for byte."""

import contextlib
import importlib
import json
import random
from functools import cache
from pathlib import Path

import pytest

import esnode
from cluster.base.errors import Malformed
from esnode.federation.calls import Call
from esnode.federation.codecs import Codec
from esnode.power.enforce.setter import messages

SETTER = Call(
    "setter",
    Codec(messages.encode_request, messages.decode_request),
    Codec(messages.encode_reply, messages.decode_reply),
)


COMPLETED_BY_READER = {("aiops", "reply"), ("machine", "reply")}
"""Reading these adds the defaults of keys that were not sent, and turns 0 into 0.0."""
DROPPED = {("job-preflight/1", "reply"): b',"takes_workdir":true'}
"""Keys that no supported release needs. They are still read, but no longer written."""


def recorded_cases():
    lines = Path(__file__).with_name("golden").joinpath("calls.txt").read_text().splitlines()
    cases = (line.split() for line in lines if not line.startswith("#"))
    return [(kind, way, bytes.fromhex(digits.strip("-"))) for kind, way, digits in cases]


CASES = recorded_cases()
IDS = [f"{kind} {way}" for kind, way, _ in CASES]


@cache
def declared_calls():
    root = Path(esnode.__file__).parent
    calls = {SETTER}
    for path in root.rglob("*.py"):
        if " = Call(" in path.read_text(encoding="utf-8"):
            name = ".".join(path.relative_to(root.parent).with_suffix("").parts)
            values = vars(importlib.import_module(name)).values()
            calls |= {value for value in values if isinstance(value, Call)}
    by_kind = {call.kind: call for call in calls}
    assert len(by_kind) == len(calls), "two calls have the same kind"
    return by_kind


def is_contained(old, new):
    """Whether a JSON document has only gained keys."""
    if isinstance(old, dict):
        return all(key in new and is_contained(old[key], new[key]) for key in old)
    if isinstance(old, list):
        return len(old) == len(new) and all(map(is_contained, old, new, strict=False))
    return old == new


@pytest.mark.parametrize(("kind", "way", "data"), CASES, ids=IDS)
def test_recorded_message_is_written_back_unchanged(kind, way, data):
    codec = getattr(declared_calls()[kind], way)

    written = codec.encode(codec.decode(data))

    if (kind, way) in COMPLETED_BY_READER:
        assert is_contained(json.loads(data), json.loads(written))
    else:
        assert written == data.replace(DROPPED.get((kind, way), b""), b"")


def test_damaged_message_is_read_or_refused_as_malformed():
    rng = random.Random(1)
    refused_count = 0
    for kind, way, data in filter(lambda case: case[2], CASES):
        codec = getattr(declared_calls()[kind], way)
        for _ in range(30):
            damaged = bytearray(data)
            damaged[rng.randrange(len(data))] = rng.choice(
                (0, 0x90, 0xC0, 0xC3, rng.randrange(256))
            )
            refused_count += 1
            with contextlib.suppress(Malformed):
                codec.decode(bytes(damaged))
                refused_count -= 1

    assert refused_count > 1000
