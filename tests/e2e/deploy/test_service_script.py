"""`service.sh` under a real systemd, and the page "One machine", which uses it from the wheel."""

import os
import re
import shlex
import sys

import pytest

from tests.support.harness.agent.agents import REPOSITORY, eventually
from tests.support.harness.machines.systemd_hosts import run, systemd_host
from tests.support.harness.views.manual import bash_blocks

pytestmark = [pytest.mark.slow, pytest.mark.process]

SOURCES = ("cluster", "esnode", "simulations", "deploy", "pyproject.toml", "README.md", "LICENSE")
CONTROL_CONF = "/etc/systemd/system/esnode.service.d/control.conf"
UNITS = "'esnode*'"
# Only the main process may notify, and an unprivileged `systemd-notify` cannot speak for it.
READY_AGENT = (
    'exec perl -MSocket -e "socket(S, AF_UNIX, SOCK_DGRAM, 0); '
    'send(S, q(READY=1), 0, pack_sockaddr_un(q($NOTIFY_SOCKET))); sleep 3600"'
)
SET_UP = """
useradd --create-home --shell /bin/bash op
printf 'Defaults !fqdn, env_keep += "PIP_*"\\nop ALL=(ALL) NOPASSWD: ALL\\n' > /etc/sudoers.d/op
runuser -u op -- tar -C /home/op --one-top-level -xf /tmp/checkout.tar
echo 'print("trained")' > /home/op/checkout/train.py
mkdir /etc/esnode /var/lib/esnode
echo ESNODE_HARDWARE=simulated:rtx4090x2 > /etc/esnode/esnode.env
"""


@pytest.fixture
def host(tmp_path):
    archive = tmp_path / "checkout.tar"
    run(
        "tar",
        "-C",
        REPOSITORY,
        "--exclude=__pycache__",
        "--hard-dereference",
        "-chf",
        archive,
        *SOURCES,
    )
    with systemd_host(tmp_path / "host") as host:
        host.upload(archive)
        yield host
        print(host.run("journalctl -n 40 -u 'esnode*'", code=None))


def as_user(script):
    """Wrap a script in a new login, which has the user's present groups."""
    script = shlex.quote(f"cd ~/checkout\n{script}")
    return f"runuser -u op -- bash -ec {script}"


def download(host, script):
    """Run a script with the network and the pip settings of the test's machine."""
    variables = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("PIP_")]
    enter = host.shell.replace(" -n ", " ").removesuffix("sh -ec").split()
    run(*enter, *variables, "sh", "-ec", script)


def wait_for_limits(host):
    def check():
        limits = re.findall(
            r"(?m)^esnode_gpu_power_limit_watts.* (\S+)$", host.run("esnode metrics")
        )
        assert len(limits) == 2
        assert sum(map(float, limits)) <= 2 * 375
        assert "grade B: enforced" in host.run("esnode power status")

    host.run("esnode power gate --timeout 2m")
    eventually(check)


def reboot(host):
    """Imitate a reboot: stop the units, reset the GPUs, and start the enabled units."""
    host.run(f"""
        systemctl stop {UNITS}
        export ESNODE_HARDWARE=simulated:rtx4090x2 ESNODE_STATE_DIR=/var/lib/esnode
        runuser -u $(stat -c %U /var/lib/esnode) -- esnode simulated reboot
        cd /etc/systemd/system/multi-user.target.wants
        systemctl start esnode*
    """)


def test_one_machine_stays_capped_after_a_reboot(host, tmp_path):
    install, service, access, budget, queue = bash_blocks("one-machine.md")
    host.run(SET_UP)
    # The host's root is an overlay, on which no budget counts as enforced.
    (disk := tmp_path / "disk").mkdir()
    state = tmp_path / "host/root/var/lib/esnode"
    run("nsenter", "-t", host.pid, "-m", "mount", "--bind", disk, state)
    download(host, "apt-get install -qy --no-install-recommends pipx")

    # Debian's pipx uses an older Python by default, for which the page gives this option.
    download(host, as_user(f"{install.rstrip()} --python {os.path.realpath(sys.executable)}"))
    host.run(as_user(service))
    host.wait_for("esnode gpus | grep 4090")
    host.run(as_user(budget.replace("1400W", "1400W --yes")))
    wait_for_limits(host)
    reboot(host)
    wait_for_limits(host)

    assert host.unit("esnode-power", "ActiveState") == "active"
    addresses = re.findall(r"(\S+):(?:9100|7947)", host.run("ss -Hlntu"))
    assert addresses == ["127.0.0.1"] * 3
    refusal = " ".join(host.run("esnode job submit -- true", code=4).split())
    assert refusal.rpartition("run: ")[2] == access.splitlines()[0]

    host.run(as_user(access))
    reboot(host)
    wait_for_limits(host)
    assert "ignored" not in host.run(as_user(queue.replace("esnode job logs first", "")))
    host.wait_for(as_user("esnode job logs first | grep trained"))

    script = re.search(r"\S+service.sh", service)[0]
    host.run(f"{script} upgrade; esnode power gate; {script} remove")
    assert host.run("find /etc/systemd -name 'esnode*' ! -type d") == ""
    assert not host.succeeds("pgrep -f '[e]snode agent'")


@pytest.mark.parametrize(
    ("prefix", "error"),
    [("/home/op/venv", "is in a home directory"), ("/opt/venv", "ln -sf /opt/venv/bin/esnode")],
)
def test_environment_that_the_units_cannot_run_is_rejected(host, prefix, error):
    host.run(f"""
        tar -C /tmp -xf /tmp/checkout.tar deploy
        mkdir -p {prefix}/share/esnode
        cp -r /tmp/deploy/systemd /tmp/deploy/packaging/service.sh {prefix}/share/esnode
    """)

    for action in "install", "allow-jobs":
        assert error in host.run(f"{prefix}/share/esnode/service.sh {action}", code=1)
    assert host.run("find /etc -name 'esnode*'") == ""


@pytest.mark.parametrize(
    ("agent", "is_warned"),
    [(READY_AGENT, False), ("sleep 1; exit 1", True)],
)
def test_installation_warns_if_the_agent_exits(host, agent, is_warned):
    host.run(f"""
        tar -C /tmp -xf /tmp/checkout.tar deploy
        install -D /tmp/deploy/packaging/service.sh /usr/lib/esnode/service.sh
        cp -r /tmp/deploy/systemd /usr/lib/esnode
        cp /tmp/deploy/systemd/*.service /tmp/deploy/systemd/*.socket /usr/lib/systemd/system
        printf '#!/bin/sh\\n{agent}\\n' | install /dev/stdin /usr/bin/esnode
    """)

    output = host.run("/usr/lib/esnode/service.sh install")

    assert ("the agent exited at its start" in output) == is_warned


def test_reinstallation_reports_root_and_a_purge_ends_it(host):
    script = "/usr/lib/esnode/service.sh"
    postrm = "sh /tmp/deploy/packaging/debian/postrm"
    host.run(f"""
        tar -C /tmp -xf /tmp/checkout.tar deploy
        install -D /tmp/deploy/packaging/service.sh {script}
        cp -r /tmp/deploy/systemd /usr/lib/esnode
        cp /tmp/deploy/systemd/*.service /tmp/deploy/systemd/*.socket /usr/lib/systemd/system
        printf '#!/bin/sh\\n{READY_AGENT}\\n' | install /dev/stdin /usr/bin/esnode
        {script} install; {script} allow-jobs; {script} remove; {postrm} remove
    """)

    assert f"runs as root, because {CONTROL_CONF} exists" in host.run(f"{script} install")
    host.run("grep RemoveIPC=no /etc/systemd/logind.conf.d/60-esnode.conf")

    assert "as root" not in host.run(f"{script} remove; {postrm} purge; {script} install")
    assert host.unit("esnode", "User") == "esnode"


def test_environment_made_under_umask_027_gets_a_repair_that_works(host):
    prefix = "/opt/pipx/venvs/esnode"
    script = f"{prefix}/share/esnode/service.sh"
    host.run(f"""
        useradd op
        tar -C /tmp -xf /tmp/checkout.tar deploy
        umask 027
        mkdir -p {prefix}/share/esnode {prefix}/bin {prefix}/lib/python3.11/site-packages
        cp -r /tmp/deploy/systemd /tmp/deploy/packaging/service.sh {prefix}/share/esnode
        printf '#!/bin/sh\\n[ "$1" = agent ] || exit 0\\n{READY_AGENT}\\n' > {prefix}/bin/esnode
        chmod +x {prefix}/bin/esnode
        ln -sf {prefix}/bin/esnode /usr/local/bin/
    """)
    assert not host.succeeds("runuser -u op -- /usr/local/bin/esnode version")

    output = host.run(f"umask 027; {script} allow-jobs")
    host.run(re.search("other users cannot run esnode.* Run: (.*)", output)[1].replace("sudo ", ""))

    host.run("runuser -u op -- /usr/local/bin/esnode version")
    assert "other users" not in host.run(f"umask 027; {script} allow-jobs")
    assert host.run("stat -c %a /etc/systemd/logind.conf.d/60-esnode.conf") == "644"


def test_installation_under_umask_027_works_for_other_users(host):
    prefix = "/opt/pipx/venvs/esnode"
    script = f"{prefix}/share/esnode/service.sh"
    module = f"{prefix}/lib/python3.11/site-packages/esnode.py"
    as_op = f"runuser -u op -- sh -c '/usr/local/bin/esnode version && cat {module}'"
    output = host.run(f"""
        useradd op
        tar -C /tmp -xf /tmp/checkout.tar deploy
        umask 027
        mkdir -p {prefix}/share/esnode {prefix}/bin {prefix}/lib/python3.11/site-packages
        touch {prefix}/pyvenv.cfg {prefix}/pip.conf {module}
        cp -r /tmp/deploy/systemd /tmp/deploy/packaging/service.sh {prefix}/share/esnode
        printf '#!/bin/sh\\n[ "$1" = agent ] || exit 0\\n{READY_AGENT}\\n' > {prefix}/bin/esnode
        chmod +x {prefix}/bin/esnode
        ln -sf {prefix}/bin/esnode /usr/local/bin/
        {script} install
    """)
    assert "other users" not in output
    assert host.succeeds(as_op)
    assert not host.succeeds(f"runuser -u op -- cat {prefix}/pip.conf")

    host.run(f"chmod 640 {module}; {script} upgrade")
    assert host.succeeds(as_op)

    assert "other users cannot run esnode" in host.run(f"chmod 750 {prefix}; {script} upgrade")
    assert not host.succeeds(as_op)


@pytest.mark.parametrize(
    "ending", ["/usr/lib/esnode/service.sh upgrade", "sh debian/postrm abort-upgrade"]
)
def test_package_stops_the_agent_and_starts_it_again_only_if_it_ran(host, ending):
    host.run(f"""
        tar -C /tmp -xf /tmp/checkout.tar deploy
        install -D /tmp/deploy/packaging/service.sh /usr/lib/esnode/service.sh
        cp -r /tmp/deploy/systemd /usr/lib/esnode
        cp /tmp/deploy/systemd/*.service /tmp/deploy/systemd/*.socket /usr/lib/systemd/system
        printf '#!/bin/sh\\n{READY_AGENT}\\n' | install /dev/stdin /usr/bin/esnode
        /usr/lib/esnode/service.sh install
    """)
    folder = "cd /tmp/deploy/packaging"

    for state in "active", "inactive":
        host.run(f"{folder}; cat stop-agent.sh take-over.sh | sh")
        assert host.unit("esnode", "ActiveState") == "inactive"
        host.run(f"{folder}; {ending}")
        assert host.unit("esnode", "ActiveState") == state
        host.run("systemctl stop esnode")


def test_install_script_stops_the_agent_before_it_replaces_files(host):
    host.run(f"""
        tar -C /tmp -xf /tmp/checkout.tar deploy
        cd /tmp
        mkdir -p bundle/bin dist /etc/systemd/system/esnode.service.d
        cp -r deploy/systemd bundle
        install deploy/packaging/service.sh bundle
        printf '#!/bin/sh\\n[ "$1" = agent ] || exit 0\\n{READY_AGENT}\\n' > bundle/bin/esnode
        chmod +x bundle/bin/esnode
        for version in old new; do
            echo $version > bundle/version
            tar -czf dist/$version.tar.gz bundle
        done
        (cd dist; sha256sum *.tar.gz > SHA256SUMS)
        printf '[Service]\\nExecStopPost=cp /usr/lib/esnode/version /var/lib/esnode/stopped\\n' \\
            > /etc/systemd/system/esnode.service.d/test.conf
        sh deploy/install.sh dist/old.tar.gz
    """)

    host.run("sh /tmp/deploy/install.sh /tmp/dist/new.tar.gz")

    assert host.run("cat /var/lib/esnode/stopped /usr/lib/esnode/version").split() == ["old", "new"]
    assert host.unit("esnode", "ActiveState") == "active"
