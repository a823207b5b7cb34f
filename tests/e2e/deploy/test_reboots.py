"""The Debian package keeps a power cap and its jobs through an upgrade, a reboot and a power loss.

It runs in a virtual machine with a real kernel.
"""

import json
import re
import shutil

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.machines.virtual_machine import virtual_machine

pytestmark = pytest.mark.slow

# Each program exits with 0 on SIGTERM, which must not count as its success.
TRAINING = """
import os, pathlib, signal, time
assert os.path.exists("/run/fabric"), "CUDA error 802: system not yet initialized"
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
PYTHON = "/usr/bin/python3"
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
    "boundless": {"command": [PYTHON, "-c", "[b'x' * 2**24 for _ in range(999)]"]},
    "aware": {
        "command": [
            "sh",
            "-c",
            "grep -x 67108864 /sys/fs/cgroup$(cut -c4- /proc/self/cgroup)/memory.max",
        ],
        "memory": "64MiB",
    },
}
BUDGET_WATTS = 2000
RESERVE_WATTS = 500
UNUSED_COLLECTORS = ("IPMI", "DISK", "NETWORK", "HARDWARE", "RDMA", "SYSTEM", "UNITS", "AIOPS")
FILES = {
    "etc/sysusers.d/ada.conf": "u ada 1000 - /srv /bin/sh\n",
    # As with a real driver, each boot resets the power limits and the fabric's registration.
    "etc/tmpfiles.d/nvml.conf": "C /dev/nvml 0666 - - - /mnt/nvml-state.txt\n",
    "etc/esnode/esnode.env": "NVML_LIBRARY_STATE=/dev/nvml\nESNODE_CLUSTER_BIND=127.0.0.1:7947\n"
    + f"ESNODE_POWER_REST_WATTS={RESERVE_WATTS}\n"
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
LIST_JOBS = "busybox wget -qO- http://127.0.0.1:9100/v1/jobs 2>/dev/null || true"
MAKE_IMAGE = """
mkdir -p /tmp/box/bin; cd /tmp/box; cp /usr/bin/busybox bin
ln -s busybox bin/sh; ln -s busybox bin/sleep
tar -c . | podman import --quiet - localhost/box
"""


@pytest.fixture
def machine(tmp_path, packages, released_packages):
    if not all(map(shutil.which, ("podman", "crun", "dbus-daemon"))):
        pytest.skip("needs podman, crun and dbus")
    (shared := tmp_path / "shared").mkdir()
    for name, deb in {"new": packages.deb, "released": released_packages.deb}.items():
        # An emulated CPU would take minutes to decompress them.
        run("dpkg-deb", "--raw-extract", deb, tmp_path / name)
        run("dpkg-deb", "-Znone", "--build", tmp_path / name, shared / f"{name}.deb")
        shutil.rmtree(tmp_path / name)
    NvmlLibrary(shared, gpu_count=3).change({"delay.nvmlInit_v2": 3, "gpu.fabric_state": 2})
    with virtual_machine(tmp_path, FILES, ("podman.socket",)) as machine:
        yield machine


def install(machine, name):
    # The guest has Debian's programs, but no record of their packages.
    machine.run(f"dpkg --force-depends --force-unsafe-io -i /mnt/{name}.deb; sync")


def submit(machine, name):
    # Only root may use Podman's socket.
    as_user = "" if name == "box" else "HOME=/srv setpriv --reuid ada --regid ada --init-groups"
    return machine.run(f"cd /srv; {as_user} esnode job submit {name}.json")


def register_fabric(machine):
    machine.run("touch /run/fabric; echo 'gpu.fabric_state = 3' >> /dev/nvml")


def wait_for_output(machine, script, is_expected, why):
    def is_reached():
        machine.run("sleep 1")
        return is_expected(machine.run(script))

    try:
        wait_until(is_reached, seconds=240, why=why)
    except AssertionError:
        print(machine.run(f"{script}; journalctl -u 'esnode*' -n 60 --no-pager"))
        raise


def wait_for_limits(machine, total_watts):
    def are_low(text):
        limits = dict(re.findall(r"gpu\.(\d)\.enforced_power_limit = (\d+)", text))
        return len(limits) == 3 and sum(map(int, limits.values())) <= 1000 * total_watts

    wait_for_output(machine, "grep enforced /dev/nvml", are_low, "the driver has the limits")


def boot_again(machine, **options):
    """Boot again, and check that the cap returns and that GPU jobs wait for Fabric Manager."""
    machine.boot(**options)
    wait_for_limits(machine, BUDGET_WATTS - RESERVE_WATTS)
    wait_for_output(machine, LIST_JOBS, lambda text: "Fabric Manager" in text, "the jobs wait")
    assert jobs(machine)["train"]["state"] == "queued"
    register_fabric(machine)


def jobs(machine):
    listing = machine.run(LIST_JOBS)
    return {job["name"]: job for job in json.loads(listing)["jobs"]} if listing else {}


def wait_for(machine, **expected):
    """Wait until each named job has this state and attempt."""
    seen = {}

    def is_reached():
        machine.run("sleep 1")  # by the clock of the guest, which may be far slower
        seen.update(jobs(machine))
        return expected.items() <= {n: (j["state"], j["attempt"]) for n, j in seen.items()}.items()

    try:
        wait_until(is_reached, seconds=240, why=str(expected))
    except AssertionError:
        print(json.dumps(seen, indent=1), machine.run("journalctl -u 'esnode*' -n 60 --no-pager"))
        raise
    return seen


def wait_until_working(machine, attempt):
    """Wait until the three long-running jobs work in this attempt; return the steps so far."""
    running = ("running", attempt)
    wait_for(machine, train=running, box=running, serve=running, queued=("queued", 0))
    script = f"""
        test "$(grep -c started /srv/container)" = {attempt}
        busybox wget -qO- http://127.0.0.1:9100/v1/jobs/serve/ready
        before=$(wc -l < /srv/steps); sleep 2; test "$(wc -l < /srv/steps)" -gt "$before"
    """
    wait_until(
        lambda: machine.run(
            f"if sh -ec '{script}' > /dev/null 2>&1; then echo yes; else sleep 1; fi"
        ),
        seconds=240,
        why="the jobs work",
    )
    # After a power loss, ext4 can return zeros for the last lines that the job appended.
    return list(map(int, machine.run("sync; cat /srv/steps").replace("\0", " ").split()))


def test_cap_and_jobs_outlast_an_upgrade_a_reboot_and_a_power_loss(machine, packages):
    machine.boot()
    machine.run(MAKE_IMAGE + "cp /mnt/nvml-library/* /usr/lib; chown ada /srv")
    register_fabric(machine)
    install(machine, "released")
    machine.run("/usr/lib/esnode/service.sh allow-jobs; usermod -aG esnode-users ada")
    machine.run("esnode cluster init lab")
    metrics = "busybox wget -qO- http://127.0.0.1:9100/metrics || true"
    wait_for_output(machine, metrics, lambda text: "gpu_power_watts{" in text, "NVML starts")
    machine.run(f"esnode power budget set r01 {BUDGET_WATTS}W --yes")
    wait_for_limits(machine, BUDGET_WATTS - RESERVE_WATTS)
    for name in ("train", "box", "serve", "once"):
        submit(machine, name)
    wait_for(machine, train=("running", 1), box=("running", 1), serve=("running", 1))
    submit(machine, "queued")
    first = wait_until_working(machine, 1)
    assert machine.run("stat -c %U /srv/steps") == "ada"

    install(machine, "new")
    wait_until_working(machine, 1)
    assert json.loads(machine.run("cat /var/lib/esnode/agent.json"))["version"] == packages.version
    machine.run("test ! -L /usr/bin/esnode; systemctl daemon-reload")

    agent = machine.run("systemctl show -p MainPID esnode")
    assert "not limited" not in submit(machine, "greedy")
    submit(machine, "aware")
    seen = wait_for(machine, greedy=("failed", 1), aware=("succeeded", 1))
    assert "out of memory under its memory limit of 64 MiB" in seen["greedy"]["reason"]
    submit(machine, "boundless")
    seen = wait_for(machine, boundless=("failed", 1), once=("running", 1))
    assert "out of memory" in seen["boundless"]["reason"]
    assert machine.run("systemctl show -p MainPID esnode") == agent
    wait_until_working(machine, 1)

    machine.shut_down()
    boot_again(machine)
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
    boot_again(machine, hours_later=12)
    later = wait_until_working(machine, 3)
    assert later.count(saved_step) == 1
    assert later.count(saved_step + 1) == 2

    machine.run(f"esnode job cancel {jobs(machine)['serve']['id']}")
    wait_for(machine, queued=("succeeded", 1), once=("interrupted", 1), train=("running", 3))

    # Without jobs, the agent needs no privileges: the sandboxed helper writes the limits.
    for name in ("train", "box"):
        machine.run(f"esnode job cancel {seen[name]['id']}")
    wait_for(machine, train=("stopped", 3), box=("stopped", 3))
    machine.run("""
        rm /etc/systemd/system/esnode.service.d/control.conf
        systemctl daemon-reload; systemctl restart esnode
        test "$(ps -o ruser= $(systemctl show --value -p MainPID esnode))" = esnode
        esnode power gate --timeout 2m; esnode power budget set r01 1400W --yes
    """)
    wait_for_limits(machine, 1400 - RESERVE_WATTS)
    assert machine.run("systemctl is-active esnode-power") == "active"


# Like NVIDIA's unit, the stand-in starts after the network. The test decides when each is ready.
HGX_A100_FILES = {
    "etc/systemd/system/network-wait.service": (
        "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
        "ExecStart=/bin/sh -c 'until [ -e /run/online ]; do sleep 1; done'\n"
    ),
    "etc/systemd/system/nvidia-fabricmanager.service": (
        "[Unit]\nDescription=NVIDIA fabric manager service\n"
        "Wants=network-wait.service\nAfter=network-wait.service\n"
        "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
        "ExecStart=/bin/sh -c 'until [ -e /run/trained ]; do sleep 1; done; mv /run/trained "
        "/run/fabric; test ! -s /run/fabric'\n"
    ),
    "etc/systemd/system/nvswitch-driver.service": (
        "[Unit]\nBefore=esnode.service\n[Service]\nType=oneshot\n"
        "ExecStart=/bin/mount -t tmpfs none /proc/driver\n"
        "ExecStart=/bin/mkdir -p /proc/driver/nvidia-nvswitch/devices/0000:c4:00.0\n"
    ),
    "etc/esnode/esnode.env": FILES["etc/esnode/esnode.env"].replace("UNITS=false", "UNITS=true"),
    "srv/cuda.json": json.dumps(
        {"name": "cuda", "command": ["test", "-e", "/run/fabric"], **ON_A_GPU}
    ),
}


def wait_until_held(machine, reason):
    wait_for_output(machine, LIST_JOBS, lambda text: reason in text, reason)
    wait_for(machine, cuda=("queued", 0))


def test_a100_is_capped_at_once_and_its_jobs_wait_for_fabric_manager(tmp_path, packages):
    (shared := tmp_path / "shared").mkdir()
    run("dpkg-deb", "--raw-extract", packages.deb, tmp_path / "new")
    run("dpkg-deb", "-Znone", "--build", tmp_path / "new", shared / "new.deb")
    NvmlLibrary(shared, gpu_count=3).change({"gpu.fabric_state": 0})  # not supported
    units = ("nvidia-fabricmanager.service", "nvswitch-driver.service")
    state = "systemctl show --value -p ActiveState nvidia-fabricmanager"

    with virtual_machine(tmp_path, FILES | HGX_A100_FILES, units) as machine:
        machine.boot()
        machine.run("touch /run/online; echo error > /run/trained")
        machine.run("cp /mnt/nvml-library/* /usr/lib; chown ada /srv")
        install(machine, "new")
        machine.run("/usr/lib/esnode/service.sh allow-jobs; usermod -aG esnode-users ada")
        machine.run("esnode cluster init lab")
        status = "busybox wget -qO- http://127.0.0.1:9100/status || true"
        wait_for_output(machine, status, lambda text: "fabric_not_ready" in text, "the condition")
        machine.run(f"esnode power budget set r01 {BUDGET_WATTS}W --yes")
        wait_for_limits(machine, BUDGET_WATTS - RESERVE_WATTS)
        submit(machine, "cuda")
        wait_until_held(machine, "Fabric Manager has failed")

        machine.shut_down()
        machine.boot()
        wait_for_limits(machine, BUDGET_WATTS - RESERVE_WATTS)
        machine.run("esnode power gate --timeout 2m")
        assert machine.run(state) == "inactive"
        wait_until_held(machine, "Fabric Manager is starting")

        machine.run("touch /run/online; sleep 65")  # longer than the interval between listings
        assert machine.run(state) == "activating"
        wait_until_held(machine, "Fabric Manager is starting")

        machine.run("touch /run/trained")
        wait_for(machine, cuda=("succeeded", 1))
