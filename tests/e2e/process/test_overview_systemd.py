"""The overview of a node shows its service's state and warnings, read from a real systemd and
journald.
"""

import os
import sys

import pytest

from tests.support.harness.agent.agents import REPOSITORY, wait_until
from tests.support.harness.machines.systemd_hosts import systemd_host

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_overview_shows_service_and_warnings_before_and_after_a_crash(tmp_path):
    # The host has a /tmp of its own. A bind mount of its root shows a checkout or venv below that.
    paths = [str(REPOSITORY), *filter(os.path.isabs, sys.path)]
    path = ":".join(f"/mnt{each}" for each in paths)
    esnode = f"env PYTHONPATH={path} {os.path.realpath(sys.executable)} -m esnode"
    with systemd_host(tmp_path / "host") as host:
        host.run("mount --bind / /mnt; systemctl log-target journal")
        if not host.succeeds(f"test -d /mnt{REPOSITORY}/esnode -a -d /mnt{sys.prefix}"):
            pytest.skip("the checkout or its environment is not on the root filesystem")

        def shows(*texts):
            def has_all():
                output = host.run(f"{esnode} node overview", code=None)
                print(output)
                return all(text in output for text in texts)

            wait_until(has_all, seconds=60, why=str(texts))

        shows("esnode.service is not installed", "not running")
        agent = f"{esnode} agent --listen-address=127.0.0.1:0"
        host.run(f"systemd-run --unit=esnode --setenv=ESNODE_MISSPELLED=1 {agent}")
        pid = host.unit("esnode", "MainPID")
        shows("active (running)", f"running, pid {pid}", "/healthz answers", "ESNODE_MISSPELLED")
        host.run(f"kill -KILL {pid}")
        shows("esnode.service failed", "not running", "Failed with result 'signal'")
