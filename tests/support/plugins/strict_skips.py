"""`--strict-skips`: a test that skips fails, unless `expected_skips.toml` lists its reason."""

import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

_EXPECTED = Path(__file__).with_name("expected_skips.toml")


def pytest_addoption(parser):
    parser.addoption(
        "--strict-skips", action="store_true", help=f"fail on a skip that {_EXPECTED.name} lacks"
    )


@cache
def _expected():
    return tomllib.loads(_EXPECTED.read_text())


def _is_listed(report, key):
    *_, reason = report.longrepr
    return any(re.search(pattern, reason) for pattern in _expected()[key])


def _lacks_recorded_data(report, config):
    has_folder = (config.rootpath.parent / "shared").is_dir()
    return not has_folder and _is_listed(report, "without_shared")


def _checked(report, config):
    is_skip = report.skipped and not hasattr(report, "wasxfail")
    if not (is_skip and config.getoption("--strict-skips")):
        return report
    if not (_is_listed(report, "reasons") or _lacks_recorded_data(report, config)):
        report.outcome = "failed"
        report.longrepr = (
            f"{report.longrepr[-1]}\nThis skip is unexpected. Provide what the test needs, or list "
            f"the reason in {_EXPECTED.name}."
        )
    return report


def pytest_terminal_summary(terminalreporter, config):
    skipped = terminalreporter.stats.get("skipped", ())
    names = {
        re.split(r"[\[@]", report.nodeid)[0]
        for report in skipped
        if _lacks_recorded_data(report, config)
    }
    if names and config.getoption("--strict-skips"):
        terminalreporter.section("not run, because ../shared is absent (see tests/README.md)")
        for name in sorted(names):
            terminalreporter.write_line(name)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    return _checked((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return _checked((yield), collector.config)
