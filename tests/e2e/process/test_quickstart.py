"""Runs the bash blocks of `docs/quickstart.md` as one script."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source_files import ROOT
from tests.support.harness.agents import clean_environment

pytestmark = pytest.mark.process

# `esnode status` exits 1 if the real host is degraded, for example by a busy disk.
STOP_ON_ERROR = """trap '[ "$? $BASH_COMMAND" = "1 esnode status" ] || exit 1' ERR\n"""


def test_the_quick_start_enforces_a_budget_on_three_nodes(tmp_path, capfd):
    page = (ROOT / "docs/quickstart.md").read_text(encoding="utf-8")
    script = "".join(re.findall(r"^```bash\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

    with subprocess.Popen(
        ["bash", "-c", STOP_ON_ERROR + script],
        cwd=tmp_path,
        env=clean_environment(tmp_path, PATH=path, TMPDIR=str(tmp_path)),
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    ) as shell:
        try:
            assert shell.wait(timeout=240) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)

    output = capfd.readouterr().out
    assert output.count("esnode_gpu_power_watts{") == 6
    assert "3 alive" in output
    assert "4,500 W" in output
    assert re.search(r"grade [AB]\b", output)
    assert not list(tmp_path.glob("tmp.*"))
