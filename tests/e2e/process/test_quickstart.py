"""Runs the bash blocks of `docs/quickstart.md` as one script."""

import re

import pytest

from tests.support.harness.views.manual import bash_blocks, run_script

pytestmark = pytest.mark.process

# `esnode status` exits 1 if the real host is degraded, for example by a busy disk.
STOP_ON_ERROR = """trap '[ "$? $BASH_COMMAND" = "1 esnode status" ] || exit 1' ERR\n"""


def test_the_quick_start_enforces_a_budget_on_three_nodes(tmp_path, capfd):
    script = STOP_ON_ERROR + "".join(bash_blocks("quickstart.md"))

    assert run_script(script, tmp_path, timeout_seconds=240) == 0

    output = capfd.readouterr().out
    assert output.count("esnode_gpu_power_watts{") == 6
    assert "3 alive" in output
    assert "4,500 W" in output
    assert re.search(r"grade [AB]\b", output)
    assert not list(tmp_path.glob("tmp.*"))
