"""The page "Using the GPUs", as ordinary users on root agents, and with the real Jupyter."""

import re
import shlex
import shutil
import sys
from pathlib import Path

import httpx
import pytest

from tests.support.harness.agents import (
    clean_environment,
    needs_root,
    running_agent,
    slowness,
    wait_until,
)
from tests.support.harness.job_agents import end_all, is_alive, jobs, wait_for
from tests.support.harness.manual import bash_blocks
from tests.support.harness.peer_processes import free_port
from tests.support.harness.shared_machine import shared_machine
from tests.support.harness.terminals import Terminal

pytestmark = pytest.mark.process

LOOK, SHELL, TRAIN, WIDE_AND_SWEEP, MANAGE, JUPYTER = bash_blocks("user-guide.md")
USERS = ADA, BOB, EVE = "ada", "bob", "eve"
PROJECT = """mkdir bin
printf '#!/bin/sh\\nexec python3 "$@"\\n' > bin/python
printf '#!/bin/sh\\nshift 2\\nexec python3 "$@"\\n' > bin/torchrun
chmod +x bin/*
cat > train.py <<'END'
import getpass, os, time
print("trained by", getpass.getuser())
while os.path.exists("hold"):
    time.sleep(0.2)
END"""


def on(node, script):
    """Return a script as it runs after a login to a node."""
    return f"export PATH=$HOME/bin:$PATH ESNODE_STATE_DIR=/var/lib/n{node}\n{script}"


def form_cluster(machine, nodes):
    machine.run("root", f"groupadd esnode-users; gpasswd -M {','.join(USERS)} esnode-users")
    for node in nodes:
        start = "esnode agent --listen-address 127.0.0.1:0 --cluster-bind 127.0.0.1:0"
        machine.run("root", on(node, f"{start} > n{node}.log 2>&1 &"))
    for node in nodes:
        invite = "esnode --state-dir /var/lib/n0 cluster invite --rack r01"
        join = f"{invite} | esnode cluster join" if node else "esnode cluster init lab"
        wait = "until test -S $ESNODE_STATE_DIR/agent.sock; do sleep 0.1; done"
        machine.run("root", on(node, f"{wait}\n{join} --name n{node}"))


@pytest.mark.costly
@needs_root
@pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip")
@pytest.mark.parametrize("nodes_count", [2, pytest.param(4, marks=pytest.mark.slow)])
def test_three_users_share_the_gpus_from_different_nodes(nodes_count):
    last = nodes_count - 1
    with shared_machine(*USERS, hardware="simulated:h100x2") as machine:

        def wait_for_text(user, node, command, text, count=1):
            wait_until(
                lambda: machine.attempt(user, on(node, command)).stdout.count(text) >= count,
                seconds=90,
                why=f"{command}: {text}",
            )

        form_cluster(machine, range(nodes_count))
        for user in ADA, BOB:
            machine.run(user, PROJECT)
        wait_for_text(EVE, last, LOOK, "H100", 2 * nodes_count)

        assert f"trained by {BOB}" in machine.run(BOB, on(last, TRAIN))

        # Eve's shell is on another node than her login, because Bob holds all but the first.
        for node in range(1, nodes_count):
            hold = f"esnode job submit --gpus 2 --node n{node} --name hold -- sleep 600"
            machine.run(BOB, on(node, hold))
        wait_for_text(BOB, last, "esnode jobs --me", "running", last)
        login, variables = machine.login(EVE, on(last, f"exec {SHELL}"))
        with Terminal(login, env=variables) as shell:
            shell.expect("runs on n0")
            shell.type("echo $(id -un) in $PWD with $ESNODE_JOB_GPU_UUIDS $(stat -c %U $(tty))\n")
            shell.expect(rf"{EVE} in /home/{EVE} with GPU-\S+ {EVE}")

            machine.run(ADA, on(0, f"touch hold\n{WIDE_AND_SWEEP}"))
            managed = machine.run(ADA, on(0, MANAGE))
            assert f"/home/{ADA}" in managed
            shell.type("exit 3\n")
            assert shell.exit_code() == 3

        wait_for_text(ADA, last, "esnode job logs wide", f"trained by {ADA}")
        wait_for_text(ADA, last, "esnode jobs --me --all | grep sweep", " cancelled ", 3)


@pytest.mark.slow
def test_jupyter_saves_in_the_current_directory_and_its_kernel_has_the_gpu(tmp_path):
    if not (jupyter := shutil.which("jupyter-lab")):
        pytest.skip("needs JupyterLab")
    settings = tmp_path / "settings"
    settings.mkdir()
    (settings / "jupyter_server_config.py").write_text("c.ServerApp.allow_root = True\n")
    folders = ("JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR", "IPYTHONDIR")
    with running_agent(tmp_path, "--hardware=simulated:h100x1") as agent:
        environment = clean_environment(
            tmp_path,
            PATH=f"{Path(jupyter).resolve().parent}:{Path(sys.executable).parent}:/usr/bin:/bin",
            ESNODE_STATE_DIR=str(agent.state_dir),
            JUPYTER_PORT=str(free_port()),
            **dict.fromkeys(folders, str(settings)),
        )
        try:
            with Terminal(shlex.split(JUPYTER), cwd=tmp_path, env=environment) as terminal:
                url, token = terminal.expect(r"(http://localhost:\d+)/lab\?token=(\w+)\s").groups()
                with httpx.Client(
                    base_url=url, params={"token": token}, trust_env=False, timeout=60 * slowness()
                ) as browser:
                    terminal.expect("Control-C")
                    notebook = browser.post("/api/contents", json={"type": "notebook"}).json()
                    kernel = browser.post("/api/kernels").json()
                assert (tmp_path / notebook["name"]).is_file()

                ((job, row),) = jobs(agent).items()
                kernel_pid = kernel_process(kernel["id"])
                variables = Path(f"/proc/{kernel_pid}/environ").read_text().split("\0")
                assert f"ESNODE_JOB_GPU_UUIDS={row['gpus'][0]}" in variables

                terminal.type("\x03")
                terminal.expect(r"Shut ?down this Jupyter server")
                terminal.type("\x03")
                assert terminal.exit_code() == 0
            wait_for(agent, job, "succeeded")
            assert not is_alive(kernel_pid)
        finally:
            end_all(agent.state_dir)


def kernel_process(kernel_id):
    found = []

    def find():
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            if re.search(f"kernel-{kernel_id}".encode(), path.read_bytes()):
                found.append(int(path.parent.name))
        return found

    wait_until(find, seconds=60, why="the kernel's process")
    return found[0]
