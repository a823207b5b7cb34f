"""`esnode diagnostics` warns if the agent runs in systemd's own SELinux domain."""

import os
from contextlib import closing

import pytest

from esnode.base.state_dir import StateDirectory
from esnode.cli.checks import check_selinux


@pytest.mark.parametrize(
    ("context", "enforce", "states"),
    [
        ("system_u:system_r:init_t:s0\0", "1", ["broken"]),
        ("system_u:system_r:init_t:s0\0", "0", ["note"]),
        ("system_u:system_r:unconfined_service_t:s0\0", "1", ["ok"]),
        ("kernel\0", "0", []),  # no policy is loaded
        ("unconfined\n", None, []),  # AppArmor
    ],
)
def test_domain_of_the_running_agent_is_judged(tmp_path, context, enforce, states):
    for name, text in {
        f"{os.getpid()}/attr/current": context,
        "fs/selinux/enforce": enforce,
    }.items():
        if text:
            (tmp_path / name).parent.mkdir(parents=True)
            (tmp_path / name).write_text(text)

    with closing(StateDirectory(tmp_path / "state")) as state:
        state.announce(["http://127.0.0.1:1"], "1")
        checks = list(check_selinux(state.path, tmp_path, tmp_path))

    assert [check.state for check in checks] == states
    assert not list(check_selinux(state.path, tmp_path, tmp_path))
