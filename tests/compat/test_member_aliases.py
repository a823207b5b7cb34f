"""Renamed methods and attributes can still be read, assigned and overridden by their old names."""

import importlib

import pytest

from cluster._compat import FieldAlias
from cluster.base.structs import dataclass
from esnode.telemetry.derive.counters import Integral
from esnode.workloads.supervisor.output import RotatingLog
from tests.architecture.source_files import PACKAGES
from tests.compat.interfaces import instance_attributes


def test_each_old_name_leads_to_an_existing_member():
    for package in PACKAGES:
        for module, classes in importlib.import_module(f"{package}._aliases").MEMBERS.items():
            for class_name, renames in classes.items():
                cls = getattr(importlib.import_module(module), class_name)
                assigned = instance_attributes(cls)
                for old, new in renames.items():
                    assert hasattr(cls, old)
                    assert old not in assigned
                    assert new in assigned or getattr(cls, old) is getattr(cls, new)


@pytest.mark.parametrize("overridden", ["fold", "add"])
@pytest.mark.parametrize("called", ["fold", "add"])
@pytest.mark.parametrize("is_mixin", [False, True])
def test_override_under_either_name_runs_once_and_reaches_the_base(overridden, called, is_mixin):
    calls = []

    def override(self, *arguments, **keywords):
        calls.append(arguments)
        return getattr(super(defining, self), overridden)(*arguments, **keywords)

    defining = type("Defining", () if is_mixin else (Integral,), {overridden: override})
    integral = type("Derived", (defining, Integral), {})()
    getattr(integral, called)(10.0, 0.0, gap_seconds=5.0)
    assert getattr(integral, called)(10.0, 2.0, gap_seconds=5.0) == 20.0
    assert len(calls) == 2


def test_method_replaced_on_an_instance_by_its_old_name_is_called():
    integral = Integral()
    integral.fold = lambda: "replaced"
    assert integral.add() == integral.fold() == "replaced"


def test_attribute_is_shared_by_both_names():
    log = RotatingLog({"logs": {"bytes_max": 1, "files": 1}, "uid": 0, "gid": 0})
    log.trouble = "disk full"
    assert log.error == "disk full"
    log.error = ""
    assert log.trouble == ""


def test_field_alias_reads_and_writes_the_field_without_adding_one():
    @dataclass(slots=True)
    class Record:
        giver: str
        source = FieldAlias[str]("giver")

    record = Record(giver="n1")
    assert record.source == "n1"
    record.source = "n2"
    assert repr(record) == "Record(giver='n2')"
