"""Agents work under the distribution's Python, which is older than the one in our packages."""

import json
import platform
import subprocess
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment

pytestmark = pytest.mark.process

SYSTEM_PYTHON = Path("/usr/bin/python3")


def system_version() -> str:
    if not SYSTEM_PYTHON.exists():
        pytest.skip(f"no {SYSTEM_PYTHON}")
    command = [str(SYSTEM_PYTHON), "-c", "import platform; print(platform.python_version())"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def test_two_agents_meet_under_the_python_of_the_distribution(tmp_path: Path) -> None:
    version, own = system_version(), platform.python_version()
    if version == own or version.rpartition(".")[0] != own.rpartition(".")[0]:
        pytest.skip(f"{SYSTEM_PYTHON} is {version}: what is installed for {own} says nothing of it")
    packages = Path(pytest.__file__).parents[1]

    done = subprocess.run(
        [str(SYSTEM_PYTHON), "-m", "esnode", "demo", "--nodes", "2", "--once", "--json"],
        capture_output=True,
        text=True,
        timeout=120,
        cwd=tmp_path,
        env=clean_environment(tmp_path, PYTHONPATH=f"{REPOSITORY}:{packages}"),
    )

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["cluster"]["nodes"]["alive"] == 2
