"""Disposable hosts that run a real systemd, joined by a private bridge."""

import json
import os
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, wait_until

SCRIPT = REPOSITORY.parent / "shared" / "bench" / "systemd_local.sh"
HIERARCHIES = {
    "name=systemd": ["/sys/fs/cgroup/systemd"],
    "": ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"],
}


def run(*command, code=0, **options):
    """Run a command, check its exit code unless `code` is None, and return all of its output."""
    if "input" not in options:
        options.setdefault("stdin", subprocess.DEVNULL)
    done = subprocess.run(
        [str(word) for word in command], capture_output=True, text=True, timeout=1800, **options
    )
    assert code in (None, done.returncode), f"{command}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout + done.stderr


class Host:
    def __init__(self, pid):
        self.pid = pid
        path = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self.shell = f"nsenter -t {pid} -m -p -C -u -i -n -r -w env -i HOME=/root {path} sh -ec"

    def run(self, script, **options):
        return run(*self.shell.split(), script, **options).strip()

    def succeeds(self, script):
        return self.run(f"if ({script}) >/dev/null 2>&1; then echo yes; fi") == "yes"

    def wait_for(self, script):
        wait_until(lambda: self.succeeds(script), seconds=90, why=script)

    def json(self, command):
        return json.loads(self.run(f"{command} --json 2>/dev/null", code=None))

    def upload(self, path):
        with path.open("rb") as content:
            self.run(f"cat > /tmp/{path.name}", stdin=content)
        return f"/tmp/{path.name}"

    def unit(self, name, field):
        return self.run(f"systemctl show {name} --value -p {field}")


@contextmanager
def systemd_host(folder):
    if os.geteuid() != 0 or not SCRIPT.is_file() or not Path("/lib/systemd/systemd").exists():
        pytest.skip("needs root, systemd and ../shared/bench/systemd_local.sh")
    with _private_cgroups() as groups:
        enter = "".join(f"echo $$ > {group}/cgroup.procs; " for group in groups)
        run("sh", "-ec", enter + 'exec "$@"', "sh", SCRIPT, "start", folder)
        try:
            host = Host(int((folder / "init.pid").read_text()))
            host.run("rm -f /usr/sbin/policy-rc.d")  # only container images forbid service starts
            yield host
        finally:
            run(SCRIPT, "stop", folder)


@contextmanager
def systemd_hosts(folder, count):
    """Hosts n1, n2 ... at 10.77.0.1, 10.77.0.2 ... The bridge is inside n1."""
    with ExitStack() as stack:
        names = [f"n{number}" for number in range(1, count + 1)]
        hosts = {name: stack.enter_context(systemd_host(folder / name)) for name in names}
        ip = ("nsenter", "-n", "-t", hosts["n1"].pid, "ip", "link")
        run(*ip, "add", "switch", "up", "type", "bridge")
        for name, host in hosts.items():
            run(*ip, "add", name, "type", "veth", "peer", "eth0", "netns", host.pid)
            run(*ip, "set", name, "master", "switch", "up")
            host.run(f"ip addr add 10.77.0.{name[1:]}/24 dev eth0; ip link set eth0 up")
            host.run(f"hostname {name}; echo 10.77.0.{name[1:]} {name} >> /etc/hosts")
        yield hosts


@contextmanager
def _private_cgroups():
    """Give each host its own cgroups, which their systemd units would otherwise share."""
    groups = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        for mount in HIERARCHIES.get(controllers, ()):
            if Path(mount + own, "cgroup.procs").exists():
                groups.append(tempfile.mkdtemp(prefix="esnode-test-", dir=mount + own))
                os.chmod(groups[-1], 0o755)

    def remove():
        for group in groups:
            for path, _, _ in os.walk(group, topdown=False):
                os.rmdir(path)
        return True

    try:
        yield groups
    finally:
        wait_until(remove, seconds=30, why="the host's processes end")
