"""Test selection, and fixtures shared by all tiers."""

import gc
import getpass
import os
import re
import shutil
import signal
import tarfile
import tempfile
import zlib
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.compat.release import COMMITS, Release, install

pytest_plugins = ["tests.support.plugins.result_record", "tests.support.plugins.strict_skips"]

SHARED_FIXTURES = Path(__file__).resolve().parents[2] / "shared" / "fixtures"
"""Recorded `/proc`, `/sys` and GPU captures. They lie beside the checkout, not in it."""

settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True)
settings.register_profile("quick", settings.get_profile("seeded"), max_examples=10)
settings.load_profile("seeded")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the long soaks")
    parser.addoption(
        "--thorough",
        action="store_true",
        help="also run the tier's costly tests, and every property example of the quick tier",
    )
    parser.addoption(
        "--promises", action="store_true", help="also run one slow case of each safety promise"
    )
    parser.addoption(
        "--list-skipped",
        type=Path,
        metavar="FILE",
        help="write the skipped tests to FILE, so that `pytest @FILE` can run them elsewhere",
    )
    parser.addoption(
        "--slow-part",
        type=int,
        metavar="N",
        help=f"also run part N of {SLOW_PARTS} of the slow cases",
    )
    parser.addoption(
        "--tier",
        choices=("quick", "e2e", "all"),
        help="default: quick, or all of the paths that are named; e2e is everything but quick",
    )


def _shorten_temporary_paths(config: pytest.Config) -> None:
    """A socket's path has at most 107 bytes, and pytest's default contains the user's name."""
    if config.option.basetemp:
        return
    default = f"{tempfile.gettempdir()}/pytest-of-{getpass.getuser()}"
    if len(default) > len("/tmp/pytest-of-root"):
        folder = tempfile.mkdtemp(prefix="pytest-", dir="/tmp")
        config.option.basetemp = folder
        config.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Undo the SIGINT setting that background shell jobs inherit and would pass on to agents."""
    _shorten_temporary_paths(config)
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # Common where containers are built; with it each of hundreds of agents would compile itself.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    is_quick_run = _tier(config) == "quick" and _is_abridged(config)
    if is_quick_run and not config.getoption("--hypothesis-profile"):
        settings.load_profile("quick")


QUICK = (
    "tests/unit/",
    "tests/architecture/",
    "tests/compat/test_interfaces.py",
    "tests/compat/test_aliases.py",
    "tests/simulation/test_scenarios.py",
    "tests/simulation/test_power_scenarios.py",
    "tests/e2e/process/test_quickstart.py",
)
QUICK_WITH_SLOW_CASES = ("test_scenarios.py", "test_gossip_scenarios.py", "test_mismatch.py")
"""Their slow cases belong to the end-to-end tier, which can run a part of them."""

LONGEST = ("test_tutorial.py", "test_rolling_upgrade.py", "test_life.py", "test_scenarios.py")
"""xdist starts the groups of several tests first; these files come before the other tests."""

SLOW_PARTS = 32
PROMISES = (
    # Caps never exceed the budget.
    "test_power_boot_states.py::test_refused_limit_after_a_reboot_lowers_the_grade_until_it_clears",
    # A job never runs twice.
    "test_node_recovery.py::test_node_wrongly_declared_off_kills_its_copy_on_contact",
    # No node speaks for another.
    "test_scenarios.py::test_large_fleet_has_no_violations_for_any_seed[forger-2]",
    # Unknown is never zero.
    "test_power_meters.py::test_a_lost_reader_raises_no_cap_in_a_mixed_version_rack",
)
"""Slow cases that --promises adds."""


def _tier(config: pytest.Config) -> str:
    is_narrowed = config.option.file_or_dir or config.option.keyword or config.option.markexpr
    return config.getoption("--tier") or (
        "all" if is_narrowed or config.getoption("--slow") else "quick"
    )


def _is_abridged(config: pytest.Config) -> bool:
    return _tier(config) != "all" and not config.getoption("--thorough")


def _is_costly(item: pytest.Item) -> bool:
    """The slow cases of a costly test are selected like all other slow cases."""
    return bool(item.get_closest_marker("costly")) and not item.get_closest_marker("slow")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the test files of the other tier."""
    if not collection_path.name.startswith("test_") or (tier := _tier(config)) == "all":
        return None
    if tier == "e2e" and collection_path.name in QUICK_WITH_SLOW_CASES:
        return None
    is_quick = str(collection_path.relative_to(config.rootpath)).startswith(QUICK)
    return True if is_quick != (tier == "quick") else None


def _is_quick(item: pytest.Item) -> bool:
    if not item.nodeid.startswith(QUICK):
        return False
    if item.get_closest_marker("slow") is None:
        return True
    assert item.path.name in QUICK_WITH_SLOW_CASES, f"add {item.path.name} to that list"
    return False


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning every collected test, again and again."""
    gc.freeze()
    gc.set_threshold(20_000, 20, 20)


def _is_slow_case_selected(item: pytest.Item) -> bool:
    name = item.nodeid.partition("@")[0]
    if item.config.getoption("--promises") and name.endswith(PROMISES):
        return True
    part = item.config.getoption("--slow-part")
    if part is None or name.startswith("tests/e2e/deploy/"):  # those build and boot systems
        return False
    return zlib.crc32(name.encode()) % SLOW_PARTS == part % SLOW_PARTS


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tier = _tier(config)
    if tier != "all":
        quick = [item for item in items if _is_quick(item)]
        e2e = [item for item in items if not _is_quick(item)]
        items[:], deselected = (quick, e2e) if tier == "quick" else (e2e, quick)
        config.hook.pytest_deselected(items=deselected)
    if tier == "e2e":
        items.sort(key=lambda item: item.path.name not in LONGEST)
    if _is_abridged(config):
        costly = [item for item in items if _is_costly(item)]
        items[:] = [item for item in items if not _is_costly(item)]
        config.hook.pytest_deselected(items=costly)
    for item in items:
        if item.nodeid.startswith("tests/e2e/"):  # the tests of a file share their agents
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
        elif hasattr(item.module, "tree_of"):  # one worker parses the source for all of them
            item.add_marker(pytest.mark.xdist_group("source"))
    if config.getoption("--slow"):
        return
    slow = [item for item in items if item.get_closest_marker("slow")]
    omitted = {item for item in slow if not _is_slow_case_selected(item)}
    if tier == "e2e":  # hundreds of skips would hide those for a missing program
        items[:] = [item for item in items if item not in omitted]
        config.hook.pytest_deselected(items=list(omitted))
        return
    for item in omitted:
        item.add_marker(pytest.mark.skip(reason="a long soak: run with --slow"))


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    path = config.getoption("--list-skipped")
    if path and not hasattr(config, "workerinput"):
        reports = terminalreporter.stats.get("skipped", ())
        # Without parameters and xdist's group, neither of which is always a valid argument.
        names = {re.split(r"[\[@]", report.nodeid)[0] for report in reports}
        path.write_text("".join(f"{name}\n" for name in sorted(names)))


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
