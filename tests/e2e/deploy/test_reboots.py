"""A machine with the shipped units runs jobs through a restart, a reboot and a power loss."""

import json
import shutil
import time

import pytest

from tests.support.harness.agents import REPOSITORY, wait_until
from tests.support.harness.virtual_machine import virtual_machine

pytestmark = pytest.mark.slow

# Each program exits with 0 on SIGTERM, which must not count as its success.
TRAINING = """
import os, pathlib, signal, time
requests = []
for number in (signal.SIGUSR1, signal.SIGTERM):
    signal.signal(number, lambda *_: requests.append(True))
state = pathlib.Path("ckpt/step")
state.parent.mkdir(exist_ok=True)
step = int(state.read_text()) if state.exists() else 0
while not requests:
    step += 1
    with open("steps", "a") as log:
        print(step, file=log)
    time.sleep(0.5)
time.sleep(20)  # longer than the agent takes to stop when it has no jobs
state.write_text(str(step))
"""
SERVER = """
import http.server, os, signal
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"vllm:num_requests_running 0\\nvllm:num_requests_waiting 0\\n")
http.server.HTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""
CONTAINER = "trap 'echo stopped >> /out/container; exit 0' TERM; echo started >> /out/container; "
PYTHON = "/opt/venv/bin/python"
ON_A_GPU = {"devices": {"gpu": 1}, "workdir": "/srv"}
SPECS = {
    "train": {
        "command": [PYTHON, "train.py"],
        "checkpoint": {"class": "app", "path": "ckpt"},
        "time_limit": "8h",
        **ON_A_GPU,
    },
    "box": {
        "command": [
            *("podman", "--remote", "run", "--rm", "--network=none", "--volume=/srv:/out"),
            *("localhost/box", "sh", "-c", CONTAINER + "while sleep 1; do :; done"),
        ],
        "idempotent": True,
        **ON_A_GPU,
    },
    "serve": {
        "command": [PYTHON, "serve.py"],
        "adapter": "engine",
        "engine": {"kind": "vllm", "url": "http://127.0.0.1:8000"},
        **ON_A_GPU,
    },
    "once": {"command": ["sh", "-c", "trap 'exit 0' TERM; sleep 9999 & wait"]},
    "queued": {"command": ["true"], **ON_A_GPU},
    "greedy": {"command": [PYTHON, "-c", "b'x' * 300 * 2**20"], "memory": "64MiB"},
}
UNUSED_COLLECTORS = ("IPMI", "DISK", "NETWORK", "HARDWARE", "RDMA", "SYSTEM", "UNITS", "AIOPS")
FILES = {
    "etc/systemd/system/esnode.service.d/control.conf": (
        REPOSITORY / "deploy/systemd/control.conf"
    ).read_text(),
    "etc/esnode/esnode.env": "ESNODE_HARDWARE=simulated:h100x3\n"
    + "".join(f"ESNODE_ENABLE_{name}=false\n" for name in UNUSED_COLLECTORS),
    "etc/containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
    "etc/containers/storage.conf": (
        '[storage]\ndriver = "vfs"\ngraphroot = "/var/lib/images"\nrunroot = "/run/images"\n'
    ),
    "etc/containers/containers.conf": '[engine]\nruntime = "crun"\nservice_timeout = 0\n',
    "srv/train.py": TRAINING,
    "srv/serve.py": SERVER,
    **{f"srv/{name}.json": json.dumps({"name": name, **spec}) for name, spec in SPECS.items()},
}
MAKE_IMAGE = """
mkdir -p /tmp/box/bin; cd /tmp/box; cp /usr/bin/busybox bin
ln -s busybox bin/sh; ln -s busybox bin/sleep
tar -c . | podman import --quiet - localhost/box
"""


@pytest.fixture
def machine(tmp_path):
    if not all(map(shutil.which, ("podman", "crun", "dbus-daemon"))):
        pytest.skip("needs podman, crun and dbus")
    with virtual_machine(tmp_path, FILES, ("esnode.service", "podman.socket")) as machine:
        yield machine


def jobs(machine):
    listing = machine.run("busybox wget -qO- http://127.0.0.1:9100/v1/jobs 2>/dev/null || true")
    return {job["name"]: job for job in json.loads(listing)["jobs"]} if listing else {}


def wait_for(machine, **expected):
    """Wait until each named job has this state and attempt."""
    seen = {}

    def is_reached():
        time.sleep(2)  # each look costs the emulated machine about as much
        seen.update(jobs(machine))
        return expected.items() <= {n: (j["state"], j["attempt"]) for n, j in seen.items()}.items()

    try:
        wait_until(is_reached, seconds=240, why=str(expected))
    except AssertionError:
        print(json.dumps(seen, indent=1), machine.run("journalctl -u 'esnode*' -n 60 --no-pager"))
        raise
    return seen


def wait_until_working(machine, attempt):
    """Wait until the three lasting jobs do their work in this attempt; return the steps so far."""
    running = ("running", attempt)
    wait_for(machine, train=running, box=running, serve=running, queued=("queued", 0))
    script = f"""
        test "$(grep -c started /srv/container)" = {attempt}
        busybox wget -qO- http://127.0.0.1:9100/v1/jobs/serve/ready
        before=$(wc -l < /srv/steps); sleep 2; test "$(wc -l < /srv/steps)" -gt "$before"
    """
    wait_until(
        lambda: machine.run(f"if sh -ec '{script}' > /dev/null 2>&1; then echo yes; fi"),
        seconds=240,
        why="the jobs work",
    )
    # After a power loss, ext4 can return zeros for the last lines that the job appended.
    return list(map(int, machine.run("sync; cat /srv/steps").replace("\0", " ").split()))


def test_jobs_continue_after_a_restart_a_reboot_and_a_power_loss(machine):
    machine.boot()
    machine.run(MAKE_IMAGE)
    wait_until(lambda: machine.run("ls /var/lib/esnode | grep sock || :"), seconds=240, why="boot")
    for name in ("train", "box", "serve", "once", "queued"):
        machine.run(f"esnode job submit --state-dir /var/lib/esnode /srv/{name}.json")
    first = wait_until_working(machine, 1)

    machine.run("systemctl restart esnode; systemctl daemon-reload")
    wait_until_working(machine, 1)
    printed = machine.run("esnode job submit --state-dir /var/lib/esnode /srv/greedy.json")
    assert "not limited" not in printed
    seen = wait_for(machine, greedy=("failed", 1), once=("running", 1))
    assert "out of memory under its memory limit of 64 MiB" in seen["greedy"]["reason"]

    machine.shut_down()
    machine.boot()
    steps = wait_until_working(machine, 2)
    assert steps == list(range(1, len(steps) + 1))
    assert len(steps) > len(first)
    assert machine.run("cat /srv/container").split() == ["started", "stopped", "started"]
    seen = wait_for(machine, once=("interrupted", 1))
    assert seen["once"]["reason"] == "the job's node shut down"
    assert seen["train"]["progress_lost"] is None
    assert "ordering cycle" not in machine.run("journalctl --no-pager")
    saved_step = int(machine.run("cat /srv/ckpt/step"))

    machine.cut_power()
    machine.boot(hours_later=12)
    later = wait_until_working(machine, 3)
    assert later.count(saved_step) == 1
    assert later.count(saved_step + 1) == 2

    machine.run("esnode job cancel --state-dir /var/lib/esnode serve")
    wait_for(machine, queued=("succeeded", 1), once=("interrupted", 1), train=("running", 3))
