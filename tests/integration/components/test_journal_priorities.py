"""Log lines carry a syslog priority only when standard error goes to systemd's journal."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import structlog
from esnode.base.log import configure
configure("info", is_json=False)
structlog.get_logger().info("fine")
structlog.get_logger().warning("odd")
structlog.get_logger().error("bad", exc_info=ValueError("why"))
"""


@pytest.mark.parametrize(
    ("is_journal", "prefixes"), [(True, ["<6>", "<4>", "<3>", "<3>"]), (False, [])]
)
def test_every_line_has_its_priority_in_the_journal(tmp_path, is_journal, prefixes):
    with (tmp_path / "log").open("w") as file:
        status = os.fstat(file.fileno())
        stream = f"{status.st_dev}:{status.st_ino if is_journal else 0}"
        environment = os.environ | {"JOURNAL_STREAM": stream}
        subprocess.run([sys.executable, "-c", SCRIPT], stderr=file, env=environment, check=True)

    lines = (tmp_path / "log").read_text().splitlines()
    assert len(lines) == 4
    assert [line[:3] for line in lines if line.startswith("<")] == prefixes
