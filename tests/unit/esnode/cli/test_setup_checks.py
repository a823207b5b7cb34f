"""The set-up commands point out a hurried administrator's mistakes at once."""

import os
import subprocess
import tomllib

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli import setup_checks as _setup_checks
from tests.support.harness.agent.agents import REPOSITORY


@pytest.fixture(autouse=True)
def _own_machine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("ESNODE_", "XDG_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(_setup_checks, "SERVICE_UNITS", (tmp_path / "esnode.service",))
    (tmp_path / "esnode.toml").touch()


def run(line, code=0, typed="", **environment):
    result = CliRunner().invoke(cli, line.split(), input=typed, env=environment)
    assert result.exit_code == code, result.output
    return result


@pytest.mark.parametrize(
    ("assignment", "warning"),
    [
        ("cluster_bind=192.0.2.77:7947", "is not an address of this machine"),
        ("tls_certificate_path=/none/a.pem tls_key_path=/none/a.key", "no file /none/a.key"),
        ("cluster_seeds=gpu-01,gpu-02:79470", "seed 'gpu-02:79470' is not HOST:PORT"),
        ("textfile_dir=/none", "no directory /none"),
        ("state_dir=state", "write the full path"),
        ("orchestrator.user=no-such-user", "has no user"),
        ("scheduler=slurm slurm_bin_path=/", "squeue was not found"),
        ("alert_webhook_url=http://127.0.0.1/hook", "`esnode cluster alerts --test`"),
    ],
)
def test_setting_that_would_fail_later_is_written_with_a_warning(tmp_path, assignment, warning):
    assert warning in run(f"config set {assignment}").stderr
    assert (tmp_path / "esnode.toml").read_text()


def test_fitting_settings_give_no_warning(tmp_path):
    line = (
        f"config set listen_address=127.0.0.1:9101 textfile_dir={tmp_path} orchestrator.user=root"
    )

    assert run(line).stderr == ""


def test_edit_that_would_not_reach_the_agent_is_pointed_out(tmp_path, monkeypatch):
    line = "config set enable_cpu=false"
    assert "ESNODE_ENABLE_CPU is set in this shell" in run(line, ESNODE_ENABLE_CPU="true").stderr

    (tmp_path / "esnode.service").touch()
    assert "the esnode service reads /etc/esnode/esnode.toml" in run(line).stderr

    monkeypatch.setattr(_setup_checks, "SYSTEM_FILE", tmp_path / "esnode.toml")
    assert run(line).stderr == ""
    (tmp_path / "esnode.env").write_text("ESNODE_ENABLE_CPU=true\n")
    assert "esnode.env, and overrides the file" in run(line).stderr


def test_unset_removes_settings_and_keeps_the_rest(tmp_path):
    file = tmp_path / "esnode.toml"
    file.write_text('# mine\nenable_cpu = false\nenable_disk = false\n[orchestrator]\nuser = "a"\n')

    run("config unset enable_cpu orchestrator.user")

    assert file.read_text().startswith("# mine\n")
    assert tomllib.loads(file.read_text()) == {"enable_disk": False, "orchestrator": {}}
    assert "enable_cpu is not set" in run("config unset enable_cpu").output


def test_unset_repairs_a_file_with_a_mistyped_key(tmp_path):
    (tmp_path / "esnode.toml").write_text("enable_cpuu = false\n")

    run("config unset enable_cpuu")

    assert "did you mean enable_cpu?" in run("config unset enable_cpuu", code=2).stderr
    run("config show")


def test_unset_changes_nothing_if_the_rest_would_be_invalid(tmp_path):
    text = 'tls_certificate_path = "/a"\ntls_key_path = "/b"\n'
    (tmp_path / "esnode.toml").write_text(text)

    assert "HTTPS needs" in run("config unset tls_key_path", code=2).stderr
    assert (tmp_path / "esnode.toml").read_text() == text


def suggested(result):
    return result.stderr.split("`esnode ")[1].partition("`")[0]


def test_remedies_of_a_join_end_its_warnings(tmp_path):
    """The remedy that `cluster join` suggests ends its warning.

    No agent runs, so nothing is sent to the seed address.
    """
    run("cluster init lab --keys-only")
    token = run("cluster invite --rack r02 --seed 192.0.2.1:7947").stdout

    def join(name):
        return run(f"cluster join --name {name} --state-dir {tmp_path / name}", typed=token)

    for number, setting in enumerate(("power_budget_racks=r01", "cluster_bind=127.0.0.1:7947")):
        run(f"config set {setting}")
        run(suggested(join(f"a{number}")))
        assert "warning" not in join(f"b{number}").stderr


def test_init_without_sudo_says_that_the_service_is_not_enrolled(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.base.system.user_id", lambda: 1000)
    (tmp_path / "esnode.service").touch()

    assert "the esnode service uses /var/lib/esnode" in run("cluster init lab --name n1").stderr


@pytest.mark.parametrize(
    ("rack", "is_slip"),
    [("r1", True), ("rack-01", True), ("r01", False), ("r02", False), ("r10", False)],
)
def test_invite_to_another_spelling_of_a_rack_is_pointed_out(rack, is_slip):
    assert any(_setup_checks.invite_problems(rack, {"r01"}, ())) == is_slip


def test_seed_with_the_metrics_port_is_pointed_out():
    run("cluster init lab --keys-only")

    assert "port of the metrics" in run("cluster invite --rack r01 --seed 192.0.2.1:9100").stderr


@pytest.mark.parametrize(
    ("words", "has_systemctl", "code", "error"),
    [
        ("allow-jobs", True, 4, "run it as root"),
        ("allow-jobs ana", True, 2, "usermod -aG esnode-users ana"),
        ("allow-jobs", False, 1, "systemd"),
    ],
)
def test_allow_jobs_refuses_before_it_changes_anything(tmp_path, words, has_systemctl, code, error):
    """`service.sh allow-jobs` refuses a wrong call before it changes anything.

    The test's PATH has no program that could change this machine.
    """
    programs = {"id": "echo 1000", "dirname": "echo /none", "readlink": "echo /none/service.sh"}
    for name, body in (programs | ({"systemctl": "exit 1"} if has_systemctl else {})).items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)

    done = subprocess.run(
        ["/bin/sh", REPOSITORY / "deploy/packaging/service.sh", *words.split()],
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert (done.returncode, error in done.stderr) == (code, True), done.stderr
