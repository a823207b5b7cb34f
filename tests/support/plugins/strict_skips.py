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
def _expected_reasons():
    return tomllib.loads(_EXPECTED.read_text())["reasons"]


def _checked(report, config):
    if config.getoption("--strict-skips") and report.skipped and not hasattr(report, "wasxfail"):
        *_, reason = report.longrepr
        if not any(re.search(pattern, reason) for pattern in _expected_reasons()):
            report.outcome = "failed"
            report.longrepr = (
                f"{reason}\nThis skip is unexpected. Provide what the test needs, or list the "
                f"reason in {_EXPECTED.name}."
            )
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    return _checked((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return _checked((yield), collector.config)
