"""A pytest plugin that lets an interrupted test run continue where it stopped.

`--record FILE` stores each passed test with its CPU time. If a test file changes, the plugin
discards that file's results. It does not notice a change of the code under test.

Run as a program, this module prints the totals.
"""

import hashlib
import json
import os
import sys
from collections import Counter
from contextlib import suppress
from functools import cache
from pathlib import Path

import psutil
import pytest

_NAME = pytest.StashKey()
_FILE_HASH = pytest.StashKey()
_START_SECONDS = pytest.StashKey()
_LISTED_FILES = 10


def pytest_addoption(parser):
    parser.addoption(
        "--record",
        type=Path,
        metavar="FILE",
        help="append passed tests and their CPU time to FILE, and omit those that it has",
    )
    parser.addoption(
        "--record-commit", default="an earlier run", help="names the source of reused results"
    )


def pytest_configure(config):
    if config.getoption("--record"):
        config.pluginmanager.register(_Record(config))


def read_record(path):
    """Return the passed tests by name. An interruption can leave half a line."""
    results = {}
    for line in path.read_text().splitlines() if path.exists() else ():
        with suppress(ValueError):
            result = json.loads(line)
            results[result["test"]] = result
    return results


@cache
def _hash_of(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()[:16] if path.is_file() else ""


def _discard_outdated(path, root):
    """Remove the results of test files that have changed, and return the others."""
    results = read_record(path)
    current = {
        name: result
        for name, result in results.items()
        if result.get("file_hash") == _hash_of(root / name.partition("::")[0])
    }
    if current != results:
        path.write_text("\n".join(map(json.dumps, current.values())))
    return current


def _cpu_seconds():
    """Count this process and its descendants. A daemon that detaches itself is not among them."""
    seconds = sum(os.times()[:4])
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            seconds += sum(child.cpu_times()[:4])
    return seconds


class _Record:
    def __init__(self, config):
        self._path = config.getoption("--record").absolute()
        self._commit = config.getoption("--record-commit")
        self._is_worker = hasattr(config, "workerinput")
        if self._is_worker:
            # One that replaces a crashed worker must select the same tests, although the file grew.
            self._reused = config.workerinput["reused"]
        else:
            self._reused = _discard_outdated(self._path, config.rootpath)
        self._passed_calls = set()

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["reused"] = self._reused

    def pytest_itemcollected(self, item):
        item.stash[_NAME] = item.nodeid  # before xdist appends the group
        item.stash[_FILE_HASH] = _hash_of(item.path)

    def pytest_collection_modifyitems(self, config, items):
        reused = [item for item in items if item.stash[_NAME] in self._reused]
        items[:] = [item for item in items if item.stash[_NAME] not in self._reused]
        config.hook.pytest_deselected(items=reused)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item):
        item.stash[_START_SECONDS] = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        if call.when == "teardown":
            seconds = max(0.0, _cpu_seconds() - item.stash[_START_SECONDS])
            report.recorded = {
                "test": item.stash[_NAME],
                "file_hash": item.stash[_FILE_HASH],
                "cpu_seconds": round(seconds, 2),
            }
        return report

    def pytest_runtest_logreport(self, report):
        if self._is_worker or not report.passed:
            return
        if report.when == "call":
            self._passed_calls.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._passed_calls:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with self._path.open("a") as file:
                file.write("\n" + json.dumps(report.recorded | {"commit": self._commit}))

    def pytest_sessionfinish(self, session):
        if self._reused and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        for commit, count in Counter(one["commit"] for one in self._reused.values()).items():
            terminalreporter.write_line(f"{count} results reused from {commit}, not run again")


def main(paths):
    by_file = Counter()
    print(f"{'PART':18}  PASSED  CPU MINUTES  RAN ON")
    for path in paths:
        results = read_record(path).values()
        for result in results:
            by_file[result["test"].partition("::")[0]] += result["cpu_seconds"] / 60
        minutes = sum(result["cpu_seconds"] for result in results) / 60
        commits = ", ".join(sorted({result["commit"] for result in results})) or "-"
        print(f"{path.stem:18}  {len(results):6}  {minutes:11.1f}  {commits}")
    print(f"Passed tests took {by_file.total():.1f} CPU minutes. The longest files:")
    for name, minutes in by_file.most_common(_LISTED_FILES):
        print(f"{minutes:7.1f}  {name}")


if __name__ == "__main__":
    main(map(Path, sys.argv[1:]))
