"""Runs the bash blocks of the manual's pages."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.harness.agent.agents import REPOSITORY, clean_environment, slowness


def manual_page(page: str) -> str:
    return (REPOSITORY / "docs" / page).read_text(encoding="utf-8")


def bash_blocks(page: str) -> list[str]:
    text = manual_page(page)
    return re.findall(r"^```bash\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def tutorial_site_file() -> str:
    """Return the site file that the README's commands apply."""
    return re.search(r"(?s)```toml\n(.*?)```", manual_page("tutorial.md"))[1]


def run_script(script: str, folder: Path, *, timeout_seconds: float) -> int:
    """Return the script's exit code, and end the agents that it leaves behind.

    If PACKAGE_BIN is set, `esnode` is the command in that directory.
    """
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    if package := os.environ.get("PACKAGE_BIN"):
        assert Path(package, "esnode").exists()
        path = f"{package}:{path}"
    with subprocess.Popen(
        ["bash", "-c", script],
        cwd=folder,
        env=clean_environment(folder, PATH=path, TMPDIR=str(folder)),
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    ) as shell:
        try:
            return shell.wait(timeout=timeout_seconds * slowness())
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
