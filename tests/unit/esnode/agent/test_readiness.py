"""The agent's readiness notification to systemd."""

import os
import socket

import pytest

from esnode.agent.readiness import SystemdReadiness


@pytest.fixture(params=["path", "abstract"])
def systemd(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("notify" if request.param == "path" else "")
        receiver.setblocking(False)
        address = os.fsdecode(receiver.getsockname())
        monkeypatch.setenv("NOTIFY_SOCKET", address.replace("\0", "@"))
        yield receiver


def test_notifies_once_started_and_hides_the_socket_from_children(systemd):
    readiness = SystemdReadiness()
    assert "NOTIFY_SOCKET" not in os.environ
    with pytest.raises(BlockingIOError):
        systemd.recv(64)

    readiness.started()

    assert systemd.recv(64) == b"READY=1"


def test_missing_socket_does_not_stop_the_agent(tmp_path, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "missing"))

    SystemdReadiness().started()
