"""Test selection, and fixtures shared by all tiers."""

import os
import signal
import tarfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.compat.release import COMMITS, Release, install

SHARED_FIXTURES = Path(__file__).resolve().parents[2] / "shared" / "fixtures"
"""Recorded `/proc`, `/sys` and GPU captures. They lie beside the checkout, not in it."""

settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True)
settings.load_profile("seeded")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the long soaks")
    parser.addoption(
        "--tier",
        choices=("quick", "e2e", "all"),
        help="default: quick, or all of the paths that are named; e2e is everything but quick",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Undo the SIGINT setting that background shell jobs inherit and would pass on to agents."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # Common where containers are built; with it each of hundreds of agents would compile itself.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


QUICK = (
    "tests/unit/",
    "tests/architecture/",
    "tests/compat/test_interfaces.py",
    "tests/compat/test_aliases.py",
    "tests/simulation/test_scenarios.py",
    "tests/simulation/test_power_scenarios.py",
    "tests/e2e/process/test_quickstart.py",
)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    is_narrowed = config.option.file_or_dir or config.option.keyword or config.option.markexpr
    tier = config.getoption("--tier") or (
        "all" if is_narrowed or config.getoption("--slow") else "quick"
    )
    if tier != "all":
        quick = [item for item in items if item.nodeid.startswith(QUICK)]
        e2e = [item for item in items if not item.nodeid.startswith(QUICK)]
        items[:], deselected = (quick, e2e) if tier == "quick" else (e2e, quick)
        config.hook.pytest_deselected(items=deselected)
    for item in items:
        if item.nodeid.startswith("tests/e2e/"):  # the tests of a file share their agents
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    if config.getoption("--slow"):
        return
    skip = pytest.mark.skip(reason="a long soak: run with --slow")
    for item in items:
        if item.get_closest_marker("slow"):
            item.add_marker(skip)


def _unpack(archive: str, into: Path) -> Path:
    source = SHARED_FIXTURES / archive
    if not source.is_file():
        pytest.skip(f"no {source.name}: the recorded trees are not beside this checkout")
    with tarfile.open(source) as tar:
        # The recorded trees hold absolute symbolic links, which a stricter filter refuses.
        # Python 3.11.2, that of Debian 12, has no filters, and takes all.
        tar.extraction_filter = getattr(tarfile, "fully_trusted_filter", None)
        tar.extractall(into)
    return into


@pytest.fixture(scope="session")
def linux_host_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`proc/` and `sys/` of real hosts (Apache-2.0, prometheus/node_exporter)."""
    return _unpack("linux-host.tar.gz", tmp_path_factory.mktemp("linux-host"))


@pytest.fixture(scope="session")
def power_meters_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """hwmon power and powercap trees (Apache-2.0, kepler)."""
    return _unpack("power-meters.tar.gz", tmp_path_factory.mktemp("power-meters"))


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """The oldest release, installed from git history."""
    return install(tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="session", params=COMMITS)
def each_release(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Release:
    """Runs a test once for every release."""
    return install(tmp_path_factory.mktemp("release"), request.param)
