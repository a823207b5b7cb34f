"""Tests the project's pytest plugins, which the check before a release uses, in a
real pytest run.
"""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY
from tests.support.plugins import weekly_cases
from tests.support.plugins.result_record import read_record

SUITE = """
import os, subprocess, sys, pytest

pytestmark = pytest.mark.xdist_group("one")

def test_busy_child():
    print("ran", file=open("runs", "a"), flush=True)
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.3: pass"])

@pytest.fixture
def cleanup():
    yield
    assert os.path.exists("repaired")

def test_failing_cleanup(cleanup):
    pass

def test_interrupted():
    if not os.path.exists("repaired"):
        raise KeyboardInterrupt
"""


def run_pytest(folder, *words):
    plugins = [f"-ptests.support.plugins.{name}" for name in ("result_record", "strict_skips")]
    variables = {"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-pxdist.plugin", *plugins, *words],
        cwd=folder,
        env=os.environ | variables | {"PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        check=False,
    )


def test_second_run_continues_and_names_what_it_reuses(tmp_path):
    (tmp_path / "test_suite.py").write_text(SUITE)
    record = tmp_path / "part.jsonl"
    words = (f"--record={record}", "--record-commit=abc")

    assert run_pytest(tmp_path, *words).returncode == pytest.ExitCode.INTERRUPTED
    (passed,) = read_record(record).values()
    assert passed["cpu_seconds"] >= 0.25

    record.write_text(record.read_text() + '\n{"test": "torn')
    (tmp_path / "repaired").touch()
    for reused_count in (1, 3):
        done = run_pytest(tmp_path, *words, "-n1", "--dist=loadgroup")
        assert done.returncode == 0, done.stdout
        assert f"{reused_count} results reused from abc" in done.stdout
    assert (tmp_path / "runs").read_text() == "ran\n"


def test_edit_of_a_test_file_repeats_only_that_file(tmp_path):
    source = "def test():\n    with open('runs', 'a') as file: print(__name__, file=file)\n"
    for name in ("test_a.py", "test_b.py"):
        (tmp_path / name).write_text(source)
    record = tmp_path / "part.jsonl"
    run_pytest(tmp_path, f"--record={record}")

    (tmp_path / "test_b.py").write_text(source + "    assert False\n")
    done = run_pytest(tmp_path, f"--record={record}")

    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert (tmp_path / "runs").read_text().split() == ["test_a", "test_b", "test_b"]
    assert list(read_record(record)) == ["test_a.py::test"]


@pytest.mark.parametrize("has_shared", [False, True])
def test_recordings_may_be_missing_only_with_their_whole_folder(tmp_path, has_shared):
    (clone := tmp_path / "clone").mkdir()
    (clone / "test_suite.py").write_text(
        "import pytest\ndef test_replay(): pytest.skip('a.csv is not beside this checkout')\n"
    )
    if has_shared:
        (tmp_path / "shared").mkdir()

    done = run_pytest(clone, "--strict-skips")

    assert (done.returncode != 0) == has_shared, done.stdout
    _, _, listed = done.stdout.partition("because ../shared is absent")
    assert ("test_suite.py::test_replay" in listed) != has_shared


@pytest.mark.parametrize(
    ("source", "is_expected"),
    [
        ("def test(): pytest.skip('no NVIDIA GPU here: no driver')", True),
        ("def test(): pytest.skip('no Slurm')", False),
        ("@pytest.mark.skipif(True, reason='no root')\ndef test(): pass", False),
        ("pytest.importorskip('no_such_module')", False),
    ],
)
def test_unexpected_skip_fails(tmp_path, source, is_expected):
    (tmp_path / "test_suite.py").write_text(f"import pytest\n{source}\n")

    done = run_pytest(tmp_path, "--strict-skips")

    assert (done.returncode == 0) == is_expected, done.stdout
    assert ("This skip is unexpected" in done.stdout) != is_expected


WEEKLY_SUITE = """
import pytest
from tests.support.harness.slow_cases import seeds

@pytest.mark.parametrize("seed", seeds(1, slow_count=3, failed=[9]))
def test_all(seed): pass

@pytest.mark.parametrize("seed", seeds(1, slow_count=3))
def test_only(seed): pass

@pytest.mark.parametrize("seed", seeds(1, slow_count=3))
def test_except(seed): pass
"""
WEEKLY_LIST = """
["test_suite.py"]
test_all = "all"
test_only.only = ["2"]
test_except.except = ["2"]
"""


def test_weekly_cases_are_the_listed_slow_ones_that_have_never_failed(tmp_path):
    (tmp_path / "test_suite.py").write_text(WEEKLY_SUITE)
    (tmp_path / "weekly.toml").write_text(WEEKLY_LIST)
    (tmp_path / "weekly.py").write_text(Path(weekly_cases.__file__).read_text())

    done = run_pytest(tmp_path, "-pweekly", "-mweekly", "--collect-only", "-q")

    assert re.findall(r"::test_(\S+)", done.stdout) == [
        *("all[2]", "all[3]", "all[4]"),
        "only[2]",
        *("except[3]", "except[4]"),
    ]


def test_weekly_list_names_only_existing_tests():
    listed = tomllib.loads(weekly_cases.LIST.read_text())

    assert [
        f"{file}::{name}"
        for file, names in listed.items()
        for name in names
        if f"def {name}(" not in (REPOSITORY / file).read_text()
    ] == []
