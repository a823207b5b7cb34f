"""Tests that a job's processes are found without reading the machine's other processes."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.base.structs import replace
from esnode.jobs.process import signal_handlers
from esnode.jobs.process.signal_handlers import flatten, recipients, subtree

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

FORKS_IN_A_THREAD = """
import subprocess, threading, time
def start():
    subprocess.run(["sh", "-c", "sleep 60 & echo $$ $!; wait"])
threading.Thread(target=start).start()
time.sleep(60)
"""


@pytest.fixture
def family():
    """A process, the child of its second thread, and a grandchild."""
    command = [sys.executable, "-c", FORKS_IN_A_THREAD]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as root:
        try:
            yield [root.pid, *map(int, root.stdout.readline().split())]
        finally:
            os.killpg(root.pid, signal.SIGKILL)


def test_tree_has_the_children_of_every_thread_and_reads_no_other_process(family, monkeypatch):
    if not Path("/proc/thread-self/children").exists():
        pytest.skip("the kernel has no lists of children")
    monkeypatch.setattr(signal_handlers, "all_pids", lambda: pytest.fail("read every process"))

    assert [process.pid for process in flatten(subtree(family[0]))] == family


def test_kernel_without_lists_of_children_gives_the_same_tree(family, monkeypatch, tmp_path):
    for pid in (*family, os.getpid()):
        (tmp_path / str(pid)).symlink_to(f"/proc/{pid}")
    monkeypatch.setattr(signal_handlers, "PROC", tmp_path)

    assert [process.pid for process in flatten(subtree(family[0]))] == family


def test_shell_gets_the_signal_while_its_next_command_still_has_its_handlers():
    script = "trap : EXIT; trap : USR1; (echo; read -r); :"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["bash", "-c", script], **pipes) as root:
        root.stdout.readline()
        (shell,) = subtree(root.pid)
        unstarted = replace(shell.children[0], handled=shell.handled)

        found = recipients([replace(shell, children=(unstarted,))], signal.SIGUSR1)

    assert [process.pid for process in found] == [root.pid]
