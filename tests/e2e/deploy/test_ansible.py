"""The playbook, run against hosts with a real systemd."""

import itertools
import os
import re
import sys
import tomllib

import pytest
import yaml

from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import run, systemd_hosts
from tests.support.harness.programs import write_program

pytestmark = pytest.mark.peers

ANSIBLE = REPOSITORY / "deploy/ansible"
CONFIG = {
    "hardware": "simulated:h100x2",
    "listen_address": "127.0.0.1:0",
    "cluster_bind": "10.77.0.{{ inventory_hostname[1:] }}:0",
    "network_exclude": ["veth*", 'a"b'],
    "orchestrator": {"enabled": False},
}


def playbook(folder, inventory, *flags, code=0, file=ANSIBLE / "site.yml"):
    environment = {**os.environ, "ANSIBLE_HOME": str(folder), "LC_ALL": "C.UTF-8"}
    command = (sys.executable, "-m", "ansible", "playbook", "-i", inventory, file)
    return run(*command, *flags, code=code, env=environment)


def deploy(folder, hosts, racks, packages, *flags, code=0, **variables):
    """Run the playbook. In place of ssh, a script runs its last argument inside the host."""
    entries = {
        name: {
            "esnode_rack": rack,
            "ansible_ssh_executable": write_program(
                folder, f'for last; do :; done; exec {hosts[name].shell} "$last"', f"ssh-{name}"
            ),
        }
        for name, rack in racks.items()
    }
    shared = {
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_ssh_transfer_method": "piped",
        "ansible_pipelining": True,
        "ansible_become": False,
        "esnode_cluster": "lab",
        "esnode_source": str(packages.folder),
        "esnode_config": CONFIG,
        "esnode_budgets": {"r01": "5kW"},
    }
    inventory = folder / "inventory.yml"
    inventory.write_text(yaml.safe_dump({"esnode": {"hosts": entries, "vars": shared | variables}}))
    return playbook(folder, inventory, *flags, code=code)


def budget(host):
    (domain,) = host.json("esnode power status")["currencies"]
    return domain["budget_watts"], domain["grade"], [slot["node"] for slot in domain["slots"]]


def test_the_playbook_and_the_example_inventory_parse(tmp_path):
    assert "hosts (5)" in playbook(tmp_path, ANSIBLE / "inventory.example.yml", "--list-hosts")


@pytest.mark.parametrize(
    ("peaks", "expected"), [({"r01": "6 kW"}, "5kW,--peak,6 kW,--if"), ({"r02": 9}, "5kW,--if")]
)
def test_budget_task_passes_the_peak_of_its_rack(tmp_path, peaks, expected):
    task = yaml.safe_load((ANSIBLE / "roles/esnode/tasks/budget.yml").read_text())[0]
    program = f"""IFS=,; echo "$*" > {tmp_path}/arguments; echo '{{"accepted": true}}'"""
    variables = {
        "ansible_python_interpreter": sys.executable,
        "esnode_bin": str(write_program(tmp_path, program, "esnode")),
        "esnode_host": {"rack": "r01"},
        "esnode_rack": "r01",
        "esnode_rack_hosts": ["n1"],
        "esnode_keys": "",
        "esnode_operator_host": "localhost",
        "esnode_is_first_in_rack": True,
        "esnode_budgets": {"r01": "5kW"},
        "esnode_peaks": peaks,
    }
    play = {"hosts": "localhost", "gather_facts": False, "vars": variables, "tasks": [task]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))

    playbook(tmp_path, "localhost,", "--connection=local", file=tmp_path / "play.yml")

    assert expected in (tmp_path / "arguments").read_text()


@pytest.mark.slow
def test_a_rack_is_built_once_and_upgraded_node_by_node(tmp_path, packages, newer_packages):
    with systemd_hosts(tmp_path, 3) as hosts:
        rack = (tmp_path, hosts, dict.fromkeys(hosts, "r01"))
        deploy(*rack, packages, "--check")
        assert not hosts["n1"].succeeds("test -e /etc/esnode")

        assert "esnode-invite" not in deploy(*rack, packages, "-v")
        assert budget(hosts["n3"]) == (5000, "A", ["n1", "n2", "n3"])
        written = tomllib.loads(hosts["n1"].run("cat /etc/esnode/esnode.toml"))
        assert written == CONFIG | {"cluster_bind": "10.77.0.1:0"}

        assert "renewed until" in hosts["n3"].run("esnode cluster renew")

        hosts["n1"].run("esnode power budget set r01 4.6kW --yes")
        log = hosts["n1"].run("esnode cluster log")
        assert re.findall(r"changed=(\d+)", deploy(*rack, packages)) == ["0"] * 3
        assert hosts["n1"].run("esnode cluster log") == log

        deploy(*rack, newer_packages, esnode_config=CONFIG | {"typo": 1}, esnode_retries=1, code=2)
        assert hosts["n2"].run("esnode --version").endswith(packages.version)
        deploy(*rack, newer_packages)

        versions = hosts["n1"].json("esnode cluster status")["cluster"]["versions"]
        assert versions == {newer_packages.version: 3}
        for earlier, later in itertools.pairwise(hosts.values()):
            assert last_logged(earlier, "cluster_joined") < last_logged(later, "agent_stopping")


@pytest.mark.parametrize(
    ("config", "own", "expected"),
    [
        ({}, [], None),
        ({"ignore_conditions": ["swap"]}, [], ["swap"]),
        ({"ignore_conditions": ["swap"]}, ["gpu_fault:0"], ["swap", "gpu_fault:0"]),
        ({"ignore_conditions": "swap"}, "gpu_fault:0", ["swap", "gpu_fault:0"]),
    ],
)
def test_ignored_conditions_of_a_host_join_those_of_the_site(tmp_path, config, own, expected):
    source = str(ANSIBLE / "roles/esnode/templates/esnode.toml.j2")
    task = {"ansible.builtin.template": {"src": source, "dest": str(tmp_path / "esnode.toml")}}
    variables = {
        "ansible_python_interpreter": sys.executable,
        "esnode_config": config,
        "esnode_ignore_conditions": own,
    }
    play = {"hosts": "localhost", "gather_facts": False, "vars": variables, "tasks": [task]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))

    playbook(tmp_path, "localhost,", "--connection=local", file=tmp_path / "play.yml")

    written = tomllib.loads((tmp_path / "esnode.toml").read_text())
    assert written.get("ignore_conditions") == expected


def last_logged(host, event):
    return float(host.run(f"journalctl -u esnode -o short-unix | grep {event} | tail -1")[:17])


@pytest.mark.slow
def test_a_node_is_added_to_the_budget_of_another_rack(tmp_path, packages):
    with systemd_hosts(tmp_path, 3) as hosts:
        racks = {"n1": "r01", "n2": "r02"}
        assert "names r2, but no host" in deploy(
            tmp_path, hosts, racks, packages, esnode_budgets={"r2": "2kW"}, code=2
        )
        deploy(tmp_path, hosts, racks, packages, esnode_budgets={"r02": "2kW"})

        deploy(
            tmp_path, hosts, racks | {"n3": "r02"}, packages,
            esnode_budgets={"r02": 3500}, esnode_drop_ins=["control"], esnode_gate=True,
        )  # fmt: skip

        watts, grade, nodes = budget(hosts["n3"])
        assert (watts, grade, sorted(nodes)) == (3500, "A", ["n2", "n3"])
        assert not hosts["n2"].succeeds("ls /run/esnode-operator*")
        assert hosts["n2"].run(f"ps -o ruser= {hosts['n2'].unit('esnode', 'MainPID')}") == "root"
        assert hosts["n2"].unit("esnode-gate", "UnitFileState") == "enabled"


@pytest.mark.slow
def test_site_file_creates_a_row_and_phases_once_and_admits_a_new_node(tmp_path, packages):
    file = tmp_path / "site.toml"
    text = '[domains.row-a]\nbudget = "{}"\ncontains = "r01, r02"\n'
    text += '[racks.r01]\nbudget = "2 kW"\n[racks.r02]\nbudget = "4 kW"\n'
    text += "breaker = {{ amps = 10, volts = 400, phases = 3 }}\n"
    text += 'phases = {{ L1 = "n2", L2 = "n3" }}\n'
    variables = {"esnode_budgets": {}, "esnode_site_file": str(file)}
    with systemd_hosts(tmp_path, 3) as hosts:
        racks = {"n1": "r01", "n2": "r02"}
        file.write_text(text.format("3 kW"))
        deploy(tmp_path, hosts, racks, packages, **variables)

        racks["n3"] = "r02"
        file.write_text(text.format("5 kW"))
        deploy(tmp_path, hosts, racks, packages, **variables)

        _, row, phase = hosts["n3"].json("esnode power status")["currencies"]
        assert (phase["currency"], phase["budget_watts"]) == ("phase:r02.l2", 1847)
        assert (row["currency"], row["budget_watts"], len(row["slots"])) == ("row:a", 5000, 3)
        assert "RACKS=" in hosts["n3"].run("cat /etc/esnode/esnode.env")
        again = deploy(tmp_path, hosts, racks, packages, **variables)
        assert re.findall(r"changed=(\d+)", again) == ["0"] * 3
