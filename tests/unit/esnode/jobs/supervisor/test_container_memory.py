"""The supervisor reads the OOM counter only of a cgroup that is a container's own."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.supervisor.container_memory import CGROUP_ROOT, container_cgroup

ID = "3f" * 32


@pytest.mark.parametrize(
    ("listing", "path"),
    [
        (f"0::/system.slice/docker-{ID}.scope\n", f"/system.slice/docker-{ID}.scope"),
        (f"0::/m.slice/libpod-{ID}.scope/container\n", f"/m.slice/libpod-{ID}.scope/container"),
        (f"5:cpu,cpuacct:/\n4:memory:/docker/{ID}\n0::/\n", f"/memory/docker/{ID}"),
        ("0::/system.slice/podman.service\n", None),
        (f"0::/machine.slice/libpod-conmon-{ID}.scope\n", None),
        (f"4:memory:/\n0::/docker/{ID}\n", None),
    ],
)
def test_cgroup_is_found_by_the_container_s_id(listing, path):
    assert container_cgroup(listing) == (CGROUP_ROOT + path if path else "")


@given(st.text("0:/,-.\nmemory", max_size=60))
def test_listing_without_an_id_has_no_container(listing):
    assert container_cgroup(listing) == ""
