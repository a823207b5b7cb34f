"""The page "Using the GPUs", as ordinary users on root agents, and with the real Jupyter."""

import json
import re
import shlex
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from tests.support.harness.agent.agents import (
    clean_environment,
    needs_root,
    running_agent,
    slowness,
    wait_until,
)
from tests.support.harness.jobs.job_agents import end_all, is_alive, jobs, wait_for
from tests.support.harness.machines.shared_machine import shared_machine
from tests.support.harness.third_party.peer_processes import free_port
from tests.support.harness.views.manual import bash_blocks, run_script
from tests.support.harness.views.terminals import Terminal

pytestmark = pytest.mark.process

LOOK, SHELL, TRAIN, WIDE_AND_SWEEP, MANAGE, JUPYTER, SHARE, EDITOR = bash_blocks("user-guide.md")
GUIDE = Path(__file__).parents[3] / "docs" / "user-guide.md"
USERS = ADA, BOB, EVE = "ada", "bob", "eve"
PROJECT = """mkdir bin
printf '#!/bin/sh\\nexec python3 "$@"\\n' > bin/python
printf '#!/bin/sh\\nshift 2\\nexec python3 "$@"\\n' > bin/torchrun
printf '#!/bin/sh\\necho "$(id -un) is in $ESNODE_JOB_NAME"\\n' > bin/nvidia-smi
chmod +x bin/*
cat > train.py <<'END'
import getpass, os, time
print("trained by", getpass.getuser())
while os.path.exists("hold"):
    time.sleep(0.2)
END"""


def on(node, script):
    """Return the script, preceded by the variables that a user has after logging in
    to this node.
    """
    return f"export PATH=$HOME/bin:$PATH ESNODE_STATE_DIR=/var/lib/n{node}\n{script}"


def without(script, word):
    return "\n".join(line for line in script.splitlines() if word not in line)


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


@pytest.mark.slow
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
        shared = machine.run(BOB, on(last, f"cp train.py eval.py\n{SHARE}esnode job wait eval"))
        assert "gets 6 GB of a shared GPU" in shared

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
            managed = machine.run(ADA, on(0, without(MANAGE, "job exec")))  # `wide` still waits
            assert f"/home/{ADA}" in managed
            shell.type("exit 3\n")
            assert shell.exit_code() == 3

        wait_for_text(ADA, last, "esnode job logs wide", f"trained by {ADA}")
        wait_for_text(ADA, last, "esnode jobs --me --all | grep sweep", " cancelled ", 3)


@pytest.mark.slow
@needs_root
@pytest.mark.skipif(not all(map(shutil.which, ("sudo", "ip"))), reason="needs sudo and ip")
def test_three_users_paste_the_guide_at_once_and_reach_only_their_own_jobs():
    with shared_machine(*USERS, hardware="simulated:h100x2") as machine:

        def together(script):
            with ThreadPoolExecutor() as threads:
                outputs = threads.map(
                    lambda user: machine.run(user, on(USERS.index(user), script)), USERS
                )
                return dict(zip(USERS, outputs, strict=True))

        def states(user):
            listing = machine.run(user, on(0, "esnode jobs --me --all --json"))
            return sorted((job["name"], job["state"]) for job in json.loads(listing)["jobs"])

        form_cluster(machine, range(3))
        together(PROJECT)
        together("until [ $(esnode gpus --free | grep -c H100) = 6 ]; do sleep 1; done")

        for user, output in together(f"{LOOK}\n{TRAIN}\ncat train.log").items():
            assert re.findall(r"trained by (\w+)", output) == [user, user]
            assert "ready for the next step" in output
        # All three wide jobs come before the sweeps, which would keep their GPUs for ever here.
        wide, _, sweep = WIDE_AND_SWEEP.partition("\n")
        together(f"touch hold\n{wide}")
        for user, output in together(f"{sweep}\n{MANAGE}").items():
            assert set(re.findall(r"/home/(\w+)", output)) == {user}
            assert f"{user} is in wide" in output
            assert "1 job limited to 6 h" in output
            assert "3 jobs cancelled" in output

        bobs = json.loads(machine.run(BOB, on(1, "esnode job show wide --json")))["id"]
        for node in range(2):
            for user, command in (ADA, "exec {} id"), ("root", "exec {} id"), (ADA, "time 9h {}"):
                done = machine.attempt(user, on(node, f"esnode job {command.format(bobs)}"))
                assert done.returncode == 4, done.stdout
        assert machine.attempt(ADA, on(0, f"esnode job cancel --user {BOB}")).returncode == 4

        # Root has the operator key, and a job of the same name that has ended.
        machine.run("root", on(1, "esnode job submit --wait --node n1 --name wide -- true"))
        assert "has ended" in machine.attempt("root", on(0, "esnode job cancel wide")).stdout
        assert all(("wide", "running") in states(user) for user in USERS)
        cancelled = machine.attempt("root", on(0, f"esnode job cancel {bobs}"))
        assert f"belongs to {BOB}" in cancelled.stdout
        assert machine.attempt(BOB, on(0, "esnode job wait 'w*'")).returncode == 1
        assert f"trained by {BOB}" in machine.run(BOB, on(0, "esnode job logs wide"))
        machine.run(ADA, on(2, "rm hold; esnode job wait train 'w*'"))


@pytest.mark.slow
@needs_root
@pytest.mark.skipif(
    not all(map(shutil.which, ("sudo", "ip", "sshd", "ssh"))), reason="needs sudo, ip and OpenSSH"
)
def test_ssh_and_sftp_reach_a_job_on_another_node():
    text = GUIDE.read_text()
    # A shell stands in for the first hop, from the laptop to a node.
    config = re.search(r"Host gpu\n.*", text)[0].replace("ssh NODE", "sh -c")
    submit = re.search(r"`(esnode job submit [^`]*--name edit)( [^`]*)`", text)
    with shared_machine(*USERS, hardware="simulated:h100x2") as machine:
        form_cluster(machine, range(2))
        # sshd gives a terminal to this group. A sandbox's /dev/pts lacks the usual `gid=5`.
        machine.run("root", f"gpasswd -a {ADA} tty")
        script = f"""mkdir -m 700 .ssh
ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
install -m 600 .ssh/id_ed25519.pub .ssh/authorized_keys
printf '%s\\n' {shlex.quote(config)} 'StrictHostKeyChecking accept-new' > .ssh/config
chmod 600 .ssh/config
{EDITOR}
until [ $(esnode gpus --free | grep -c H100) = 4 ]; do sleep 1; done
{submit[1]} --node n1{submit[2]}
ssh -n gpu 'echo $(id -un) in $ESNODE_JOB_NAME with GPU $CUDA_VISIBLE_DEVICES'
ssh -n gpu 'echo tmux in $TMUX_TMPDIR, screen in $SCREENDIR, port $MASTER_PORT'
ssh -n -tt gpu tty
head -c 300000 /dev/urandom > sent
printf 'put sent there\\nget there back\\n' | sftp -b - gpu
cmp sent back"""

        output = machine.run(ADA, on(0, script))

    assert re.search(rf"{ADA} in edit with GPU \w", output)
    assert re.search(r"tmux in /\S+, screen in /\S+, port \d+", output)
    assert "/dev/pts/" in output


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


@pytest.mark.slow
@pytest.mark.parametrize("exit_code", [0, 1])
def test_evaluation_follows_a_successful_training_after_a_logout(tmp_path, exit_code):
    (commands,) = re.findall(r"(?m)^    .* --name prep .*\n.*\n.*\n", GUIDE.read_text())
    (tmp_path / "train.py").write_text(
        f"import os, time\nwhile not os.path.exists('go'): time.sleep(0.1)\nexit({exit_code})"
    )
    (tmp_path / "prep.py").touch()
    (tmp_path / "eval.py").write_text("open('report', 'w')")
    with running_agent(tmp_path, "--hardware", "simulated:h100x2") as agent:
        try:
            (tmp_path / "esnode.toml").write_text(f'state_dir = "{agent.state_dir}"')
            assert run_script(commands, tmp_path, timeout_seconds=60) == 0  # which ends its session
            (tmp_path / "go").touch()

            result = "failed" if exit_code else "succeeded"
            expected = {"prep": "succeeded", "train": result, "eval": result}
            wait_until(
                lambda: {job["name"]: job["state"] for job in jobs(agent).values()} == expected,
                seconds=60,
                why=str(expected),
            )
        finally:
            end_all(agent.state_dir)
    assert (tmp_path / "report").exists() is (not exit_code)
