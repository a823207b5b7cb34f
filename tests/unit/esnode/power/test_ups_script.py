"""The example script `ups-limit.sh` limits a rack's power while its UPS is on battery.

If two notifications from the UPS overlap, the later one wins.
"""

import os
import subprocess

import pytest

from tests.support.harness.agent.agents import REPOSITORY

SCRIPT = REPOSITORY / "docs/examples/ups-limit.sh"
ESNODE = """#!/bin/sh
# The next notification arrives, and is handled, before this command takes effect.
if [ -n "$NEXT" ] && mkdir "$UPS_KEYS/notified" 2>/dev/null; then NOTIFYTYPE=$NEXT sh "$SCRIPT"; fi
echo "$3"
"""


@pytest.mark.parametrize(
    ("first", "second", "commands"),
    [
        ("ONBATT", "", ["add"]),
        ("ONBATT", "ONLINE", ["cancel", "add", "cancel"]),
        ("ONLINE", "ONBATT", ["add", "cancel", "add"]),
        ("ONBATT", "LOWBATT", ["add"]),
    ],
)
def test_last_notification_wins(tmp_path, first, second, commands):
    (tmp_path / "esnode").write_text(ESNODE)
    (tmp_path / "esnode").chmod(0o700)
    environment = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}", "SCRIPT": str(SCRIPT), "UPSNAME": "ups1",
        "UPS_KEYS": str(tmp_path), "NOTIFYTYPE": first, "NEXT": second,
    }  # fmt: skip
    output = subprocess.check_output(["sh", SCRIPT], env=environment, text=True)
    assert output.split() == commands
