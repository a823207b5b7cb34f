"""A new JSON key must be optional, because agents of the last release do not send it."""

import copy

import pytest

from tests.compat.interfaces import read_frozen
from tests.compat.openapi import DESCRIPTION
from tests.compat.release import LAST_RELEASE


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


def newly_required(description):
    found = []
    for source, sent in read_frozen(f"{LAST_RELEASE}-json").items():
        method, _, route = source.partition(" ")
        if method == "GET":
            content = description["paths"][route]["get"]["responses"]["200"]["content"]
            schema = content["application/json"]["schema"]
            found += (f"{route} {key}" for key in missing_keys(description, schema, "$", set(sent)))
    return sorted(found)


def test_keys_that_the_last_release_does_not_send_are_optional():
    assert newly_required(DESCRIPTION) == [], "declare these keys as NotRequired"


@pytest.mark.parametrize("name", ["GpuRow", "GpuHealthRow"])
def test_new_required_key_is_found(name):
    description = copy.deepcopy(DESCRIPTION)
    description["components"]["schemas"][name]["required"].append("fan_ratio")

    found = newly_required(description)

    assert {key.rpartition(".")[2] for key in found} == {"fan_ratio"}
