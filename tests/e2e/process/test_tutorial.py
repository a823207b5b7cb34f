"""Runs the pages that continue from the quick start, on its rack."""

import re

import pytest

from tests.support.harness.manual import bash_blocks, run_script

pytestmark = pytest.mark.process

# These commands exit 1 if a busy host delays a node's answer or leaves a gap in a record.
STOP_ON_ERROR = r"""
read_only='^1 esnode (status|jobs|report|cluster events|power status|power limit report)( |$)'
trap '[[ "$? $BASH_COMMAND" =~ $read_only ]] || exit 1' ERR
"""


def test_tutorial_and_migration_example_run_after_the_quick_start(tmp_path, capfd):
    *setup, clean_up = bash_blocks("quickstart.md")
    pages = (*bash_blocks("tutorial.md"), *bash_blocks("operating/job-migration.md"))
    script = "".join((STOP_ON_ERROR, *setup, *pages, clean_up))

    assert run_script(script, tmp_path, timeout_seconds=900) == 0

    output = capfd.readouterr().out
    print(output)  # for the failure report
    assert re.search(r"shared +920 W", output)
    assert "4,400 W for rack r01" in output
    assert "Power limits make train" in output
    assert re.search(r"^tune +esnode ", output, re.MULTILINE)
    assert re.search(r"\(counter\) migrated to n\d", output)
