"""Some additions break older agents or programs, and these tests detect them.

They are a new JSON key that is required, and a new field in a named tuple that callers unpack.
"""

import copy
import importlib
from contextlib import suppress
from functools import reduce

import pytest

from tests.compat.interfaces import read_frozen
from tests.compat.openapi import DESCRIPTION
from tests.compat.release import COMMITS

TYPED_RELEASES = list(COMMITS)[list(COMMITS).index("0.4.0") :]
"""The releases whose JSON responses are checked for required keys.

Agents before 0.4.0 are left out, because they omit keys that later releases already require.
"""
GROWN_TUPLES = {"KindTraits": "0.6.0", "MeterContext": "0.6.0", "DemandStep": "0.8.0"}
"""For each named tuple that has grown, the release in which it last gained a field.

Programs that unpack it at its earlier length are already broken, and no length would suit both them
and later programs.
"""


def missing_keys(description, schema, path, sent):
    """Return the required keys at or below `path` that a release did not send."""
    if not any(key.startswith((f"{path}.", f"{path}[")) for key in sent):
        return set()  # the release's sample has no such object
    if reference := schema.get("$ref"):
        schema = description["components"]["schemas"][reference.rpartition("/")[2]]
    if "anyOf" in schema:
        containers = (
            one for one in schema["anyOf"] if one.get("type", "object") in ("object", "array")
        )
        results = (missing_keys(description, one, path, sent) for one in containers)
        return min(results, key=len, default=set())

    missing = {f"{path}.{key}" for key in schema.get("required", ())} - sent
    children = {f"{path}.{key}": child for key, child in schema.get("properties", {}).items()}
    children |= {f"{path}[]": schema.get("items"), f"{path}.*": schema.get("additionalProperties")}
    for child_path, child in children.items():
        if isinstance(child, dict):
            missing |= missing_keys(description, child, child_path, sent)
    return missing


def newly_required(description, version):
    found = []
    for source, sent in read_frozen(f"{version}-json").items():
        method, _, route = source.partition(" ")
        if method == "GET":
            content = description["paths"][route]["get"]["responses"]["200"]["content"]
            schema = content["application/json"]["schema"]
            found += (f"{route} {key}" for key in missing_keys(description, schema, "$", set(sent)))
    return sorted(found)


@pytest.mark.parametrize("version", TYPED_RELEASES)
def test_keys_that_a_release_does_not_send_are_optional(version):
    assert newly_required(DESCRIPTION, version) == [], "declare these keys as NotRequired"


@pytest.mark.parametrize("name", ["GpuRow", "GpuHealthRow"])
def test_new_required_key_is_found(name):
    description = copy.deepcopy(DESCRIPTION)
    description["components"]["schemas"][name]["required"].append("fan_ratio")

    found = newly_required(description, TYPED_RELEASES[-1])

    assert {key.rpartition(".")[2] for key in found} == {"fan_ratio"}


def changed_tuples(version):
    """Yield the named tuples that a caller of this release can no longer unpack."""
    for title, entries in read_frozen(version).items():
        kind, _, module = title.partition(" ")
        for entry in entries if kind == "python" else ():
            name, _, parameters = entry.partition("(")
            if not parameters:
                continue
            with suppress(ModuleNotFoundError):  # an optional extra; `test_interfaces` judges it
                value = reduce(getattr, name.split("."), importlib.import_module(module))
                is_named_tuple = isinstance(value, type) and hasattr(value, "_fields")
                if is_named_tuple and len(value._fields) != len(parameters.split(",")):
                    yield name


@pytest.mark.parametrize("version", COMMITS)
def test_released_tuples_keep_their_length(version):
    later = list(COMMITS)[list(COMMITS).index(version) + 1 :]

    assert [name for name in changed_tuples(version) if GROWN_TUPLES.get(name) not in later] == []


def test_grown_tuple_is_found():
    assert "DemandStep" in changed_tuples("0.7.0")
