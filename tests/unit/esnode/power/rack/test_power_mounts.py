"""Whether a state directory survives a reboot, judged by the file system that it is on."""

from pathlib import Path

import pytest

from esnode.power.rack.mounts import ephemeral_reason, file_system_of

LINES = [
    "22 1 259:2 / / rw,relatime shared:1 - ext4 /dev/nvme0n1p2 rw",
    "25 22 0:23 / /run rw,nosuid shared:5 - tmpfs tmpfs rw,size=100k",
    "30 22 0:40 / /var/lib/my\\040state rw - tmpfs none rw",
    "31 22 0:41 / /var/lib/esnode rw - xfs /dev/sdb1 rw",
    "a line that is none",
]
CONTAINER = ["500 400 0:99 / / rw,relatime master:3 - overlay overlay rw,lowerdir=/x"]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        pytest.param("/var/lib/other", "ext4", id="on the root"),
        pytest.param("/run/esnode", "tmpfs", id="below a mount point"),
        pytest.param("/run", "tmpfs", id="the mount point itself"),
        pytest.param("/runner", "ext4", id="a name that only begins alike"),
        pytest.param("/var/lib/my state/x", "tmpfs", id="with an escaped space"),
        pytest.param("/var/lib/esnode", "xfs", id="the deepest mount counts"),
    ],
)
def test_file_system_type_comes_from_the_deepest_mount(path: str, expected: str) -> None:
    assert file_system_of(path, LINES) == expected


def test_container_overlay_is_ephemeral(tmp_path: Path) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text("\n".join(CONTAINER))

    line = ephemeral_reason(Path("/var/lib/esnode"), mounts)

    assert line == "state_dir /var/lib/esnode is on overlay, which does not survive a reboot"


def test_disk_or_unknown_mount_is_treated_as_persistent(tmp_path: Path) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text("\n".join(LINES))

    assert ephemeral_reason(Path("/var/lib/esnode"), mounts) is None
    assert ephemeral_reason(Path("/var/lib/esnode"), tmp_path / "absent") is None
