"""Selects the tests to run, and defines the fixtures that all test folders share."""

import gc
import getpass
import os
import re
import shutil
import signal
import tarfile
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.compat.release import LAST_RELEASE, Release, install

pytest_plugins = [
    "tests.support.plugins.result_record",
    "tests.support.plugins.strict_skips",
    "tests.support.plugins.weekly_cases",
]

SHARED_FIXTURES = Path(__file__).resolve().parents[2] / "shared" / "fixtures"
"""Recorded `/proc`, `/sys` and GPU captures. They lie beside the checkout, not in it."""

settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True)
settings.register_profile("quick", settings.get_profile("seeded"), max_examples=10)
settings.load_profile("seeded")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests marked `slow`")
    parser.addoption(
        "--list-skipped",
        type=Path,
        metavar="FILE",
        help="write the skipped tests to FILE, so that `pytest @FILE` can run them elsewhere",
    )


def _shorten_temporary_paths(config: pytest.Config) -> None:
    """Shorten pytest's temporary paths, because a socket's path is limited to 107 bytes."""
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
    # Container images often set this, and each of hundreds of agents would then compile the
    # source.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    is_quick_run = config.args_source is pytest.Config.ArgsSource.TESTPATHS
    if is_quick_run and not config.getoption("--hypothesis-profile"):
        settings.load_profile("quick")


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning every collected test, again and again."""
    gc.freeze()
    gc.set_threshold(20_000, 20, 20)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith("tests/e2e/"):  # the tests of a file share their agents
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
        elif hasattr(item.module, "tree_of"):  # one worker parses the source for all of them
            item.add_marker(pytest.mark.xdist_group("source"))
    if not config.getoption("--slow"):
        # Hundreds of skips would hide those for a missing program.
        slow = [item for item in items if item.get_closest_marker("slow")]
        items[:] = [item for item in items if not item.get_closest_marker("slow")]
        config.hook.pytest_deselected(items=slow)


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    path = config.getoption("--list-skipped")
    if path and not hasattr(config, "workerinput"):
        reports = terminalreporter.stats.get("skipped", ())
        # Strip the parameters and xdist's group, which pytest does not always accept as an
        # argument.
        names = {re.split(r"[\[@]", report.nodeid)[0] for report in reports}
        path.write_text("".join(f"{name}\n" for name in sorted(names)))


def _unpack(archive: str, into: Path) -> Path:
    source = SHARED_FIXTURES / archive
    if not source.is_file():
        pytest.skip(f"no {source.name}: the recorded trees are not beside this checkout")
    with tarfile.open(source) as tar:
        # The recorded trees hold absolute symbolic links, which a stricter filter refuses.
        tar.extractall(into, filter="fully_trusted")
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
    """The last release, installed from git history."""
    return install(tmp_path_factory.mktemp("release"), LAST_RELEASE)
