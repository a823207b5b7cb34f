"""Renamed parameters and fields work as they did in the releases that had their old names."""

import dataclasses
import importlib
import inspect
import json
from functools import reduce

import msgspec
import pytest

from cluster import _compat
from cluster.base import _standard_dataclass, structs
from tests.architecture.source_files import PACKAGES
from tests.compat.release import COMMITS, install

DESCRIBE_CLASSES = """
import dataclasses, importlib, json, sys

found = {}
for path, names in json.loads(sys.argv[1]).items():
    for module, name in names:
        try:
            cls = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError):
            continue
        found[path] = {
            "fields": [field.name for field in dataclasses.fields(cls)],
            "keys": getattr(cls, "__struct_encode_fields__", ()),
            "match": cls.__match_args__,
        }
        break
print(json.dumps(found))
"""


def table(name):
    tables = (getattr(importlib.import_module(f"{root}._aliases"), name) for root in PACKAGES)
    return {key: value for rows in tables for key, value in rows.items()}


def rows(name):
    for module, owners in table(name).items():
        for path, renames in owners.items():
            owner = reduce(getattr, path.split("."), importlib.import_module(module))
            yield f"{module}:{path}", owner, renames


def released_paths(path):
    """Return each module and name under which a release may have had this class."""
    module, name = path.split(":")
    modules = [module, *(old for old, new in table("MODULES").items() if new == module)]
    names = [name, *(old for old, new in table("NAMES").get(module, {}).items() if new == name)]
    return [(module, name) for module in modules for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("version", COMMITS)
def test_classes_keep_the_fields_of_each_release(tmp_path, version):
    classes = {path: cls for path, cls, _ in rows("FIELDS")}
    paths = json.dumps({path: released_paths(path) for path in classes})

    released = json.loads(install(tmp_path, version).python("-c", DESCRIBE_CLASSES, paths))

    assert len(released) > len(classes) / 3
    for path, old in released.items():
        cls = classes[path]
        old = {kind: [name for name in names if name[0] != "_"] for kind, names in old.items()}
        assert set(old["fields"]) <= {field.name for field in dataclasses.fields(cls)}, path
        if issubclass(cls, msgspec.Struct):
            assert set(old["keys"]) <= set(cls.__struct_encode_fields__), path
        positions = [name for name in cls.__match_args__ if name[0] != "_"]
        assert positions[: len(old["match"])] == old["match"], path


@pytest.mark.slow
def test_every_renamed_field_is_stored_under_its_old_name_and_shared_by_both():
    for path, cls, renames in rows("FIELDS"):
        values = {field.name: object() for field in dataclasses.fields(cls) if field.init}
        assert renames.keys() <= {field.name for field in dataclasses.fields(cls)}, path
        if hasattr(cls, "__post_init__"):  # it would refuse the placeholder values
            assert all(hasattr(cls, new) for new in renames.values()), path
            continue
        by_old_names = cls(**values)
        by_new_names = cls(**{renames.get(name, name): value for name, value in values.items()})
        for old in renames.keys() & values.keys():
            for instance in (by_old_names, by_new_names):
                assert getattr(instance, old) is values[old], path
                assert getattr(instance, renames[old]) is values[old], path


@pytest.mark.slow
def test_every_old_keyword_reaches_its_parameter():
    """Every old keyword argument reaches the parameter's new name.

    The test calls each real wrapper, and replaces the wrapped function by a recorder.
    """
    for path, function, renames in rows("PARAMETERS"):
        wrapper = getattr(function, "__func__", function)
        original = wrapper.__wrapped__
        assert set(renames.values()) <= inspect.signature(original).parameters.keys(), path
        cell = wrapper.__closure__[wrapper.__code__.co_freevars.index("function")]
        received = {}

        async def record_async(received=received, **keywords):
            received.update(keywords)

        is_async = inspect.iscoroutinefunction(original)
        cell.cell_contents = record_async if is_async else received.update
        try:
            result = wrapper(**{old: old for old in renames})
            if is_async:
                with pytest.raises(StopIteration):
                    result.send(None)
        finally:
            cell.cell_contents = original
        assert received == {new: old for old, new in renames.items()}, path


def test_both_names_of_one_parameter_are_refused():
    function = _compat._accept_old_keywords(lambda source: source, {"giver": "source"})

    assert function("n1") == function(giver="n1") == function(source="n1") == "n1"
    with pytest.raises(TypeError, match="both 'giver' and 'source'"):
        function(giver="n1", source="n2")


@pytest.mark.parametrize(
    "decorator", [structs.dataclass, structs.base_dataclass, _standard_dataclass.dataclass]
)
def test_renamed_field_keeps_its_default_its_stored_key_and_both_keywords(monkeypatch, decorator):
    monkeypatch.setitem(_compat._fields, __name__, {"Grant": {"giver": "donor"}})

    @decorator(slots=True, frozen=True)
    class Grant:
        watts: int
        donor: str = "nobody"

    grant = Grant(5, donor="n1")

    assert Grant(5).donor == "nobody"
    assert grant == Grant(5, "n1") == Grant(5, giver="n1")
    assert dataclasses.asdict(grant) == msgspec.to_builtins(grant) == {"watts": 5, "giver": "n1"}
    assert msgspec.convert({"watts": 5, "giver": "n1"}, Grant) == grant
    for replace in (structs.replace, dataclasses.replace):
        assert replace(grant, donor="n2") == replace(grant, giver="n2") == Grant(5, "n2")
        assert replace(grant, watts=6).donor == "n1"
    with pytest.raises((AttributeError, TypeError)):
        grant.donor = "n2"
