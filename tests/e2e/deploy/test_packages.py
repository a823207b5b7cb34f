"""The built packages, installed under a real systemd."""

import sys
import zipfile

import pytest

from tests.support.builders.package_config import CONFIG
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import run, systemd_host

pytestmark = [pytest.mark.slow, pytest.mark.process]

FIND_FILES = (
    "find /etc /run /usr/bin /usr/lib /usr/local /var/lib -maxdepth 4 -name '*esnode*' -prune"
)
KEPT_FILES = ["/etc/esnode", "/var/lib/esnode", "/var/lib/esnode-budget", "/var/lib/esnode-power"]
"""The paths that the manual says remain after the package is uninstalled."""
CONTAINER_ON_REQUEST = """
while sleep 0.2; do
    if rm /tmp/$1.request 2> /dev/null; then docker run --gpus all image > /tmp/$1.container; fi
    if [ -e /tmp/$1.end ]; then exit 0; fi
done
"""


@pytest.fixture
def host(tmp_path):
    with systemd_host(tmp_path / "host") as host:
        host.run("mkdir /etc/esnode; cat > /etc/esnode/esnode.toml", input=CONFIG)
        yield host
        print(host.run("journalctl -n 40 -u 'esnode*'", code=None))


def cap(host):
    host.wait_for("esnode metrics | grep ^esnode_gpu_power_watts")
    host.run("esnode cluster init lab --name n1; esnode power budget set r01 1.6kW --yes")
    host.run("esnode power gate")
    host.run(
        "esnode power limit add r01 --to 1599W --from '17:00 Europe/Berlin' --until 20:00 "
        "--daily --reason tariff --dry-run"
    )


def test_the_deb_caps_through_the_helper_and_leaves_only_state(host, packages):
    host.run(f"dpkg -i {host.upload(packages.deb)}")
    cap(host)

    assert host.run(f"ps -o ruser= {host.unit('esnode', 'MainPID')}") == "esnode"
    assert host.run(f"ps -o ruser= {host.unit('esnode-power', 'MainPID')}") == "root"
    assert host.run("find /var/lib/esnode -name power-setter.log -printf %h").endswith("helper")
    host.wait_for("esnode metrics | grep '^esnode_gpu_power_limit_watts.* [2-5][0-9][0-9]'")
    host.wait_for("esnode metrics | grep ^esnode_systemd_")  # needs memfd
    host.run("useradd -G esnode member; runuser -u member esnode power status")
    assert not host.succeeds("runuser -u member -- test -w /run/esnode-power.sock")
    assert host.run("systemd-analyze verify /usr/lib/systemd/system/esnode*") == ""
    host.run("systemctl reload esnode-core")

    host.run("systemctl kill -s KILL esnode-power; esnode power budget set r01 1.4kW --yes")
    host.wait_for("esnode metrics | grep '^esnode_power_cap_watts 13'")

    host.wait_for("journalctl -u esnode -p warning -o cat | grep '^[^<].*warning'")
    assert "[info" not in host.run("journalctl -u esnode -p warning -o cat")

    host.run("systemctl enable --now esnode-gate; dpkg --purge esnode")
    assert not host.succeeds("pgrep -f 'scripts/[e]snode'")
    assert sorted(host.run(FIND_FILES).split()) == KEPT_FILES


@pytest.mark.parametrize("gate", ["esnode-slurm-gate", "esnode-gate"])
def test_the_gate_holds_slurmd_until_the_cap_is_in_force(host, packages, gate):
    host.run(f"dpkg -i {host.upload(packages.deb)}")
    cap(host)
    host.run("cat > /etc/systemd/system/slurmd.service", input="[Service]\nExecStart=sleep 1h\n")
    host.run("systemctl stop esnode esnode-power.socket; systemctl mask esnode-power.socket")

    if gate == "esnode-gate":  # the other is on by default
        host.run("systemctl mask esnode-slurm-gate; systemctl enable esnode-gate")
    host.run("systemctl start --no-block slurmd")
    host.wait_for(f"journalctl -u {gate} | grep 'cannot connect to the power helper'")
    assert host.unit("slurmd", "MainPID") == "0"

    host.run("systemctl unmask esnode-power.socket; systemctl start esnode-power.socket")
    host.wait_for("systemctl is-active slurmd")
    slurmd = host.unit("slurmd", "MainPID")
    host.run("systemctl restart esnode; dpkg --remove esnode")
    assert host.unit("slurmd", "MainPID") == slurmd


def test_an_upgrade_and_a_rollback_leave_a_job_untouched(host, packages, newer_packages):
    host.run(f"dpkg -i {host.upload(packages.deb)}")
    cap(host)
    refusal = host.run("esnode job submit --gpus 1 -- sleep 1 2>&1", code=4)
    host.run(" ".join(refusal.split()).rpartition("run: sudo ")[2])
    host.run(
        "esnode power gate; useradd -G esnode member; "
        "runuser -u member -- esnode job submit --name train --gpus 1 -- sleep 3600"
    )
    host.wait_for("pgrep -u member sleep")
    job = host.run("pgrep -u member sleep")
    assert host.unit("esnode", "LimitMEMLOCK") == "infinity"

    for release in (newer_packages, packages):
        host.run(f"dpkg -i {host.upload(release.deb)}; esnode power gate")
        host.wait_for(f"esnode metrics | grep 'build_info.*\"{release.version}\"'")
        assert host.run("pgrep -u member sleep") == job
        assert [one["state"] for one in host.json("esnode job list")["jobs"]] == ["running"]

    host.run("esnode job stop train")  # needs pidfd
    host.wait_for("! pgrep -u member sleep")


def test_an_upgrade_from_the_last_release_keeps_the_budget_and_the_jobs(
    host, packages, released_packages
):
    def jobs():
        return {job["name"]: job for job in host.json("esnode job list")["jobs"]}

    host.run("install -m 755 /dev/stdin /usr/local/bin/docker", input='#!/bin/sh\necho "$@"\n')
    host.run("cat > /tmp/train.sh", input=CONTAINER_ON_REQUEST)
    host.run(f"dpkg -i {host.upload(released_packages.deb)}")
    cap(host)
    refusal = host.run("esnode job submit --gpus 1 -- sleep 1 2>&1", code=4)
    host.run(" ".join(refusal.split()).rpartition("run: sudo ")[2])
    host.run("esnode power gate; useradd -G esnode member")
    for name in ("first", "second", "queued"):
        submit = f"esnode job submit --name {name} --gpus 1 -- sh train.sh {name}"
        host.run(f"cd /tmp; runuser -u member -- {submit}")
    host.wait_for("pgrep -u member -fx 'sh train.sh second'")
    before = host.json("esnode job show second")

    host.run(f"dpkg -i {host.upload(packages.deb)}; esnode power gate")

    host.wait_for(f"esnode metrics | grep 'build_info.*\"{packages.version}\"'")
    host.wait_for("esnode power status")  # exits with 0 only while the budget is enforced
    states = {name: job["state"] for name, job in jobs().items()}
    assert states == {"first": "running", "second": "running", "queued": "queued"}
    assert host.json("esnode job show second")["main_pid"] == before["main_pid"]

    host.run("runuser -u member -- touch /tmp/second.request")
    host.wait_for("test -s /tmp/second.container")
    (gpu,) = before["gpus"]
    assert host.run("cat /tmp/second.container") == f'run --gpus "device={gpu}" image'

    host.run("esnode job cancel first")
    host.wait_for("pgrep -u member -fx 'sh train.sh queued'")

    # Each supervisor outlives the Python that has started it.
    host.run("touch /tmp/second.end; timeout 60 esnode job wait second")
    host.run(f"dpkg -i {host.upload(released_packages.deb)}; esnode power gate")
    host.wait_for("runuser -u member -- esnode job exec queued -- true")
    host.run("touch /tmp/queued.end; timeout 60 esnode job wait queued")


@pytest.mark.parametrize("kind", ["rpm", "tar"])
def test_the_other_formats_install_cap_and_uninstall(host, packages, kind):
    package = host.upload(getattr(packages, kind))
    host.upload(packages.folder / "SHA256SUMS")
    script = f"sh {host.upload(packages.folder / 'install.sh')}"

    host.run(f"rpm -i --nodeps {package}" if kind == "rpm" else f"{script} {package}")
    cap(host)
    host.run('test ! -L "$(command -v esnode)"')  # SELinux would confine a link into /usr/lib
    host.run("rpm -e esnode" if kind == "rpm" else f"{script} --uninstall")

    assert not host.succeeds("pgrep -f 'scripts/[e]snode'")
    assert sorted(host.run(FIND_FILES).split()) == KEPT_FILES


def test_package_and_script_take_over_from_each_other(host, packages):
    host.upload(packages.folder / "SHA256SUMS")
    script = f"sh {host.upload(packages.folder / 'install.sh')} {host.upload(packages.tar)}"
    host.run(script)
    cap(host)
    host.run("systemctl enable esnode-gate")

    for install, remove in (
        (f"dpkg -i {host.upload(packages.deb)}", "dpkg --purge esnode"),
        (f"rpm -i --nodeps {host.upload(packages.rpm)}", "rpm -e esnode"),
    ):
        assert "warning" not in host.run(f"{install} 2>&1 | grep -v ^rpm:")
        host.run("esnode power gate; systemctl reload esnode-core")
        assert "/local/" not in host.unit("esnode", "FragmentPath")
        assert (
            host.run("find /usr/local -name '*esnode*'; find /etc/systemd -xtype l -name 'esnode*'")
            == ""
        )
        assert "use apt or dnf" in host.run(script, code=1)
        host.run(f"{remove}; {script}; esnode power gate; systemctl enable esnode-gate")

    host.run("rm -r /usr/lib/esnode/*; sh /tmp/install.sh --uninstall")
    assert not host.succeeds("pgrep -f 'scripts/[e]snode'")
    assert sorted(host.run(FIND_FILES).split()) == KEPT_FILES


def test_the_checksums_match_and_the_wheel_has_the_units(packages):
    assert packages.deb.name in run("sha256sum", "-c", "SHA256SUMS", cwd=packages.folder)
    with zipfile.ZipFile(next(packages.folder.glob("*.whl"))) as wheel:
        units = {name.rpartition("share/esnode/systemd/")[2] for name in wheel.namelist()}
    assert units >= {path.name for path in (REPOSITORY / "deploy/systemd").iterdir()}


def test_process_and_ipmi_tests_pass_on_the_bundled_python(packages, tmp_path):
    run("tar", "-xf", packages.tar, "-C", tmp_path)
    python = tmp_path / "esnode/python/bin/python3"
    run(python, "-I", "-c", "import gufo.snmp, paho.mqtt.client, pymodbus, sqlite3, ssl")
    tools = ("pytest-trio", "pytest-xdist", "hypothesis")
    run(sys.executable, "-m", "pip", "--python", python, "install", *tools)
    tests = (
        "tests/unit/esnode/drivers/test_driver_ipmi.py",
        "tests/e2e/process/test_job_supervisor.py",
        "tests/e2e/process/test_job_stopping.py",
    )
    assert " passed" in run(python, "-m", "pytest", *tests, cwd=REPOSITORY)
