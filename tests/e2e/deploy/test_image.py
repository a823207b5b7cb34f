"""The container image, built and run without an engine or a registry."""

import os

import pytest

from tests.support.harness.agent.agents import REPOSITORY, needs_root
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.peer_processes import find_program

pytestmark = [pytest.mark.slow, pytest.mark.peers, needs_root]

SERVE = """
esnode agent --hardware simulated:h100x2 --listen-address 127.0.0.1:0 --enable-ipmi false &
for _ in $(seq 60); do esnode metrics | grep ^esnode_gpu_power_watts && break; sleep 1; done
kill $!
wait $!
echo "exit code $? as user $(id -u)"
"""


def test_the_image_serves_metrics_without_root(packages, tmp_path):
    """The container image serves metrics without root.

    Set BASE_ROOTFS to reuse the output of debootstrap.
    """
    storage = ("--storage-driver=vfs", f"--root={tmp_path}/images", f"--runroot={tmp_path}/run")
    buildah = (find_program("buildah"), *storage)
    rootfs = os.environ.get("BASE_ROOTFS", tmp_path / "rootfs")
    if not os.path.exists(rootfs):
        run(find_program("debootstrap"), "--variant=minbase", "bookworm", rootfs)
    run(*buildah, "from", "--name=base", "scratch")
    run(*buildah, "add", "base", rootfs, "/")
    run(*buildah, "commit", "--rm", "base", "localhost/base")

    run(
        *buildah, "bud", "--isolation=chroot", "--pull-never", "--build-arg=BASE=localhost/base",
        "--tag=localhost/esnode", "-f", REPOSITORY / "deploy/docker/Dockerfile", packages.folder,
    )  # fmt: skip
    run(*buildah, "from", "--pull-never", "--name=agent", "localhost/esnode")
    output = run(*buildah, "run", "--isolation=chroot", "agent", "--", "sh", "-c", SERVE)

    assert output.count("esnode_gpu_power_watts{") == 2, output
    assert "exit code 0 as user 65534" in output
