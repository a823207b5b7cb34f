"""The system calls work with and without Python's own wrappers."""

import os
import signal
import subprocess

import pytest

from esnode.base.syscalls import fixed_size_memfd
from esnode.drivers.ipmi import ProcessRunner
from esnode.jobs.process.processes import send, start_ticks


@pytest.fixture(autouse=True, params=["native", "ctypes"])
def _wrappers(request, monkeypatch):
    if request.param == "ctypes":
        for name in ("os.pidfd_open", "os.memfd_create", "signal.pidfd_send_signal"):
            monkeypatch.delattr(name, raising=False)


def test_a_process_is_signalled_only_under_its_own_id():
    with subprocess.Popen(["sleep", "30"]) as process:
        ticks = start_ticks(process.pid)
        assert not send(process.pid + 2**32, ticks, signal.SIGKILL)
        assert send(process.pid, ticks, signal.SIGTERM)

    assert process.returncode == -signal.SIGTERM
    assert not send(process.pid, ticks, signal.SIGTERM)


def test_the_output_of_a_program_is_captured():
    assert ProcessRunner()(["echo", "hello"], 30.0).output == "hello\n"


def test_a_memfd_cannot_grow():
    with open(fixed_size_memfd("test", 4), "wb") as file, pytest.raises(PermissionError):
        os.write(file.fileno(), b"12345")
