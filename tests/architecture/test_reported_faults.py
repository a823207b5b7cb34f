"""Each fault that users of other exporters reported has tests, or a reason for having none."""

import ast
import re
import tomllib
from typing import Any

import pytest

from tests.architecture.source_files import ROOT, tree_of

FAULTS = tomllib.loads((ROOT / "tests" / "reported_faults.toml").read_text(encoding="utf-8"))[
    "fault"
]
REPORT = re.compile(r"[\w.-]+/[\w.-]+#\d+")


def test_reported_faults_are_numbered_consecutively() -> None:
    assert [fault["number"] for fault in FAULTS] == list(range(1, 63))


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: str(fault["number"]))
def test_a_fault_has_tests_that_exist_or_a_reason(fault: dict[str, Any]) -> None:
    assert all(REPORT.fullmatch(report) for report in fault["reports"])
    assert fault["reports"]
    assert fault["symptom"]
    assert fault["answer"]
    assert bool(fault.get("tests")) != bool(fault.get("reason"))
    for name in fault.get("tests", ()):
        path, _, test = name.partition("::")
        functions = {
            node.name
            for node in tree_of(ROOT / path).body
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }
        assert test in functions, f"{path} has no {test}"
