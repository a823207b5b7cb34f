"""Install a released version from git history, and run agents and commands with it.

Tests get an installation from the session fixture `release`:

    rack.start("gpu-02", **release.environment)           # an agent of the release
    assert release.is_running(rack.agents["gpu-02"])
    run_esnode(folder, "status", **release.environment)   # a command of the release
"""

import fcntl
import os
import shutil
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment

COMMITS = {
    "0.1.0": "40c4344",
    "0.2.0": "4fc012e6",
    "0.3.0": "b19ba911",
    "0.4.0": "948c2cb2",
    "0.5.0": "704fb97e",
    "0.6.0": "ad678448",
    "0.7.0": "f45a9298",
    "0.8.0": "c5f75d10",
    "0.9.0": "048ae233",
    "0.10.0": "87c320fa",
    "0.11.0": "8c42f34b",
    "0.12.0": "1b9c1081",
    "0.13.0": "dfc02e3c8",
}
LAST_RELEASE = list(COMMITS)[-1]
"""The release whose documented interfaces must keep working."""
OWN_DEPENDENCIES = {
    "hypercorn==0.18.0": "0.13.0",
    "quart==0.22.0": "0.12.0",
    "quart-trio==0.12.0": "0.12.0",
}
"""Each with the last release that excludes the version which this code needs."""


def releases_since(version):
    return list(COMMITS)[list(COMMITS).index(version) :]


@dataclass(frozen=True)
class Release:
    """The released source tree. It uses the current dependencies, except `OWN_DEPENDENCIES`."""

    path: Path
    version: str

    @property
    def marker(self):
        """A suffix for the installed copy's version, so that an agent reports which
        code it runs.
        """
        return f"+g{COMMITS[self.version]}"

    @property
    def environment(self):
        return {"PYTHONPATH": str(self.path)}

    def is_running(self, agent):
        """Whether this agent process runs the released code."""
        return agent.events("agent_started")[0]["version"].endswith(self.marker)

    def python(self, *arguments):
        """Run Python with the released packages and return its output."""
        environment = clean_environment(self.path, **self.environment)
        command = [sys.executable, *arguments]
        return subprocess.check_output(command, cwd=self.path, env=environment, text=True)


def install(folder, version):
    """Return the release; skip the test if git history does not contain it.

    It is unpacked into `folder`, unless RELEASE_CACHE names a folder in which tests share one
    copy, and with it the bytecode.
    """
    if "RELEASE_CACHE" not in os.environ:
        return _unpack(folder, version)
    shared = Path(os.environ["RELEASE_CACHE"], version)
    shared.mkdir(parents=True, exist_ok=True)
    with (shared / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (shared / "complete").exists():
            _unpack(shared, version)
            (shared / "complete").touch()
    return Release(shared, version)


def _unpack(folder, version):
    release, commit = Release(folder, version), COMMITS[version]
    if shutil.which("git") is None:
        pytest.skip(f"git is needed to install commit {commit}")
    git = ("git", "-C", str(REPOSITORY))
    if subprocess.run([*git, "cat-file", "-e", commit], capture_output=True).returncode:
        pytest.skip(f"commit {commit} is not in this checkout; run `git fetch --unshallow`")
    archive = folder / "release.zip"
    subprocess.run([*git, "archive", "-0", "-o", str(archive), commit], check=True)
    with zipfile.ZipFile(archive) as files:
        files.extractall(folder)
    archive.unlink()
    pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", folder)
    own = [name for name, last in OWN_DEPENDENCIES.items() if last in releases_since(version)]
    if own and (done := subprocess.run([*pip, *own], capture_output=True)).returncode:
        pytest.skip(f"pip cannot install the dependencies of {version}: {done.stderr[-200:]}")
    if version == "0.3.0":  # Python 3.14's dataclasses refuse such a property
        aliases = folder / "cluster/_compat.py"
        getter = "lambda owner: getattr(owner, field)"
        aliases.write_text(aliases.read_text().replace("attrgetter(field)", getter))
    with (folder / "esnode" / "__init__.py").open("a") as file:
        file.write(f'__version__ += "{release.marker}"\n')
    return release
