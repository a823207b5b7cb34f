"""The arm64 deb, which every Grace system needs, in an emulated Debian 13 with 16 KiB pages."""

import os
import re
import shutil
import subprocess

import pytest

from tests.support.harness.agent.agents import REPOSITORY

pytestmark = pytest.mark.slow

BOOT = REPOSITORY.parent / "shared" / "bench" / "arm64_local.sh"
PROGRAMS = ("mmdebstrap", "qemu-system-aarch64", "depmod", "cpio", "xz", "mke2fs")
RESERVE_WATTS = 500
BUDGET_WATTS = 1500
# Root has a hardened server's umask, which must not lock the user out.
SCRIPT = f"""
umask 027
echo "machine: $(uname -m), pages: $(getconf PAGESIZE)"
esnode config set hardware=simulated:h100x2 power_rest_watts={RESERVE_WATTS}
/srv/deb/postinst configure
esnode cluster init lab --rack r01
esnode power budget set r01 {BUDGET_WATTS}W --yes
esnode power gate --timeout 60
agent=$(systemctl show --value -p MainPID esnode)
echo "agent: $(stat -c %U /proc/$agent), helper: $(systemctl is-active esnode-power)"
sleep 3
esnode metrics | grep ^esnode_gpu_power_limit_watts
/usr/lib/esnode/service.sh allow-jobs
echo 'm user esnode-users' | systemd-sysusers -
cd /home/user
HOME=$PWD setpriv --reuid user --regid user --init-groups \\
    esnode job submit --name hello --gpus 1 -- sh -c 'id -un > owner'
esnode job wait hello
echo "job: $(cat owner)"
"""


def test_helper_enforces_a_budget_and_a_users_job_runs(packages, tmp_path):
    if os.geteuid() != 0 or not BOOT.is_file() or not all(map(shutil.which, PROGRAMS)):
        pytest.skip(f"needs root, ../shared/bench/arm64_local.sh and {', '.join(PROGRAMS)}")
    deb = packages.folder / f"esnode_{packages.version}_arm64.deb"
    (script := tmp_path / "script").write_text(SCRIPT)

    # No timeout: the guest's clock counts instructions, and its own waits are bounded.
    done = subprocess.run(
        [BOOT, tmp_path / "guest", deb, script],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    shutil.rmtree(tmp_path / "guest")

    print(done.stdout, done.stderr)
    assert done.returncode == 0
    lines = done.stdout.splitlines()
    assert "machine: aarch64, pages: 16384" in lines
    assert "agent: esnode, helper: active" in lines
    limits = re.findall(r"(?m)^esnode_gpu_power_limit_watts\S* (\S+)$", done.stdout)
    assert len(limits) == 2
    assert sum(map(float, limits)) <= BUDGET_WATTS - RESERVE_WATTS
    assert "job: user" in lines
