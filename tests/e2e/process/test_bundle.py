"""`esnode diagnostics --bundle` keeps raw readings and drops secrets and identifiers."""

import json
import socket
import tarfile

import pytest

from esnode.cli.bundle.redaction import Redactor
from tests.support.harness.agent.agents import run_esnode, running_agent

pytestmark = pytest.mark.process

FILES = {
    "sys/class/hwmon/hwmon0/name": "power_meter",
    "sys/class/hwmon/hwmon0/device/power1_oem_info": "Module Power Socket 0",
    "sys/class/hwmon/hwmon0/device/power1_serial_number": "PRIVATE-serial",
    "kernel.txt": "NVRM: Xid (PCI:0000:5d:00): 31, pid=7, name=PRIVATE-program, MMU Fault\n"
    "NVRM: GPU Board Serial Number: PRIVATE-board\n"
    "amdgpu 0000:03:00.0: a message that is new, with PRIVATE-token in it\n"
    "sshd: PRIVATE-user logged in",
    "esnode.toml": """
        hardware = "simulated:h100x2"
        sysfs_path = "sys"
        state_dir = "agent-state"
        power_settle = "3s"
        enable_app = true
        app_metrics_url = "http://user:PRIVATE-password@127.0.0.1:PORT/metrics?key=PRIVATE-query"
        tags = {customer = "PRIVATE-tag"}
        orchestrator.token = "PRIVATE-token"
        [[drivers]]
        protocol = "redfish"
        id = "bmc"
        target = "http://127.0.0.1:PORT"
        params = {username = "PRIVATE-name", password = "PRIVATE-meter"}
        [[drivers]]
        protocol = "mqtt"
        id = "busway"
        target = "127.0.0.1:PORT"
        mappings = "feed:power:watts:value:0.1"
        params = {username = "PRIVATE-name", password = "PRIVATE-broker", client_id = "PRIVATE-id"}
    """,
}


def test_a_bundle_has_raw_readings_and_nothing_private(tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name, text in FILES.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text.replace("PORT", str(closed.getsockname()[1])) + "\n")
        with running_agent(tmp_path):
            done = run_esnode(
                tmp_path,
                "--kernel-log-path=kernel.txt",
                "diagnostics",
                "--json",
                "--bundle",
                timeout_seconds=120,
            )

    assert json.loads(done.stdout)["schema"] == "esnode.diagnostics/1"
    (path,) = tmp_path.glob("esnode-bundle-*.tar.gz")
    assert path.name in done.stderr
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as archive:
        files = {m.name.split("/", 1)[1]: archive.extractfile(m).read().decode() for m in archive}
    assert [name for name, text in files.items() if "PRIVATE" in text or "127.0.0.1" in text] == []
    assert "Module Power Socket 0" in files["raw/hwmon.json"]
    assert "amdgpu 0000:03:00.0: a message that is new" in files["raw/kernel.txt"]
    assert json.loads(files["config.json"])["power_settle"] == 3
    assert sorted(json.loads(files["readings.json"])["gpus"]) == ["GPU-<uuid-1>", "GPU-<uuid-2>"]
    assert "GPU-<uuid-1>" in json.dumps(json.loads(files["agent.json"])["sources"])
    assert {"node_power", "gpus"} <= json.loads(files["agent.json"]).keys()
    assert json.loads(files["meters.json"])["valid"][0]["points"][0]["scale"] == 0.1


def test_an_invalid_configuration_still_gives_a_bundle(tmp_path):
    (tmp_path / "esnode.toml").write_text('state_dir = "state"\npower_settle = "PRIVATE"\n')
    done = run_esnode(tmp_path, "diagnostics", "--bundle", "b.tar.gz", timeout_seconds=120)

    assert (done.returncode, "power_settle" in done.stderr) == (1, True)
    with tarfile.open(tmp_path / "b.tar.gz") as archive:
        content = b"".join(archive.extractfile(member).read() for member in archive)
    assert b"1 error(s)" in content
    assert b"PRIVATE" not in content


@pytest.mark.parametrize("key", ["readers", "outside_nodes", "waiting_for"])
def test_the_names_of_peers_without_a_slot_are_hidden(key):
    redactor, document = Redactor(), {key: ["gpu-07"], "reason": "on gpu-07"}
    redactor.learn(document)
    assert redactor.redact(document) == {key: ["<host-1>"], "reason": "on <host-1>"}


def test_an_existing_file_is_not_replaced(tmp_path):
    (tmp_path / "notes").write_text("mine")
    done = run_esnode(tmp_path, "diagnostics", "--bundle", "notes")
    assert (done.returncode, (tmp_path / "notes").read_text()) == (2, "mine")
