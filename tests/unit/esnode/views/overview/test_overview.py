"""The node overview with working, missing, hanging and garbage-printing tools."""

import json
import os
import socket
import threading
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.base.durable import RecordLog
from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.config import Config
from esnode.drivers.simulated.clocks import read_host_boot_id
from esnode.jobs.process.processes import start_ticks
from esnode.views.overview import deadline, logs
from esnode.views.overview.command_lines import engine_of, model_of
from esnode.views.overview.deadline import ProbeFailed, Probes
from esnode.views.overview.gather import gather
from esnode.views.overview.gpus import parse_nvidia
from esnode.views.overview.logs import parse_line
from esnode.views.overview.model import Target
from tests.support.examples import examples

TOOLS = {"systemctl": "agent", "nvidia-smi": "gpus", "journalctl": "warnings"}


@pytest.fixture(autouse=True)
def install(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(deadline, "PROBE_SECONDS", 60)

    def write(tool, script):
        (tmp_path / tool).write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{script}\n")
        (tmp_path / tool).chmod(0o755)

    return write


def read(folder, **config):
    config = Config(sysfs_path=str(folder), **config)
    return gather(Target(config=config, state_dir=folder, weights=(folder,)), Probes())


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (None, "not installed"),
        (r"printf 'a,b\377\033[2J\n{'", "unexpected output"),
        ("echo broken >&2; echo more >&2; exit 1", "broken"),
        ("head -c 100000000 /dev/zero", "more than 4 MiB of output"),
    ],
)
def test_broken_tool_gives_one_line_error(tmp_path, install, script, expected):
    for tool in TOOLS if script else ():
        install(tool, script)
    document = read(tmp_path)
    for tool, section in TOOLS.items():
        assert [note["text"] for note in document[section]["notes"]] == [f"{tool}: {expected}"]
    assert document["disks"]["rows"][0]["total_bytes"] > 0


def test_malformed_seed_is_named_in_a_note(tmp_path):
    document = read(tmp_path, cluster_seeds=("http://gpu-01",))

    assert document["peers"]["rows"] == []
    assert "'http://gpu-01' is not HOST:PORT" in document["peers"]["notes"][0]["text"]


def test_hanging_tools_and_peers_time_out_together(tmp_path, install, monkeypatch):
    monkeypatch.setattr(deadline, "PROBE_SECONDS", 2)
    for tool in TOOLS:
        install(tool, "sleep 600")
    with socket.create_server(("127.0.0.1", 0)) as frozen, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        seeds = tuple(f"127.0.0.1:{each.getsockname()[1]}" for each in (frozen, closed))
        document = read(tmp_path, cluster_seeds=seeds)
    for section in TOOLS.values():
        (note,) = document[section]["notes"]
        assert note["text"].endswith("no answer in 2 s")
    assert [peer["state"] for peer in document["peers"]["rows"]] == [
        "timeout",
        "connection refused",
    ]


def test_a_probe_that_still_hangs_is_not_started_again(monkeypatch):
    monkeypatch.setattr(deadline, "PROBE_SECONDS", 0)
    probes, unblock = Probes(), threading.Event()
    for probe in (unblock.wait, lambda: "a second copy would answer"):
        probes.begin_round()
        with pytest.raises(ProbeFailed, match="no answer"):
            probes.start("mount", probe)()
    unblock.set()


@pytest.mark.parametrize(
    ("change", "state"), [({}, "running"), ({"start_ticks": 1}, "gone"), ({"boot_id": "x"}, "gone")]
)
def test_overview_lists_engines_and_models_without_secrets(tmp_path, install, change, state):
    row = "0, GPU-a, NVIDIA H100, 93, 1024, 81559, [N/A], 512.5, 700.00"
    install("nvidia-smi", f'case $1 in --query-gpu*) echo "{row}";; esac')
    pid = os.getpid()
    process = {"pid": pid, "start_ticks": start_ticks(pid), "boot_id": read_host_boot_id()} | change
    files = {
        "a/state.json": {
            "schema": "esnode.job_state/1", "epoch": 1, "phase": "running", "supervisor": process,
            "main": process, "restarts": 0, "exit": None, "is_proved_empty": False,
        },
        "a/launch-1.json": {
            "job": "a", "name": "chat", "workdir": str(tmp_path),
            "argv": ["vllm", "serve", "llama-3", "--port=8000", "--api-key", "hunter2"],
            "environment": {"CUDA_VISIBLE_DEVICES": "GPU-a"},
        },
        "b/state.json": "corrupt",
    }  # fmt: skip
    for name, content in files.items():
        (tmp_path / "jobs" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "jobs" / name).write_text(json.dumps(content))
    document = read(tmp_path)
    (engine,), (gpu,) = document["engines"]["rows"], document["gpus"]["rows"]
    assert (engine["engine"], engine["port"], engine["state"]) == ("vllm", "8000", state)
    assert list(gpu["models"].values()) == (["llama-3"] if state == "running" else [])
    assert (gpu["temperature_celsius"], gpu["memory_used_bytes"]) == (None, 1 << 30)
    assert "Cannot read job b" in document["engines"]["notes"][0]["text"]
    assert "hunter2" not in json.dumps(document)


def test_warnings_of_the_last_hour_are_grouped(tmp_path):
    now, old = utc_text(unix_seconds()), utc_text(unix_seconds() - 4000)
    as_json = json.dumps({"timestamp": now, "level": "warning", "event": "hot", "gpu": 1})
    lines = [f"{old} [error    ] old", f"{now} [info     ] fine", f"{now} [warning  ] hot gpu=1"]
    (tmp_path / "agent.log").write_text("\n".join([*lines, as_json]))
    (warning,) = read(tmp_path)["warnings"]["rows"]
    assert (warning["message"], warning["count"]) == ("hot gpu=1", 2)


def test_peeking_leaves_a_log_that_is_being_written_alone(tmp_path):
    log = RecordLog(tmp_path / "log", "roster", "")
    log.replace([b"first"])
    log.path.write_bytes(torn := log.path.read_bytes() + b"\x01\x02")
    assert log.peek()[0] == b"first"
    assert log.path.read_bytes() == torn


@pytest.mark.parametrize(
    ("command", "engine", "model"),
    [
        ("python -m sglang.launch_server --model-path /m/qwen", "sglang", "/m/qwen"),
        ("/bin/vllm serve /m/a --served-model-name=chat", "vllm", "chat"),
        ("llama-server -m a.gguf", "llama.cpp", "a.gguf"),
        ("python -m train --model", None, None),
    ],
)
def test_engine_and_model_are_parsed_from_command_lines(command, engine, model):
    assert (engine_of(command.split()), model_of(command.split())) == (engine, model)


@settings(derandomize=True, deadline=None, max_examples=examples(100))
@given(st.lists(st.sampled_from(["0", "nan", "1e999", '"', "{}"]) | st.text(), max_size=10))
def test_parsers_accept_any_text(cells):
    assert parse_line(", ".join(cells)) is None
    with suppress(ProbeFailed):
        json.dumps([gpu.draw_watts for gpu in parse_nvidia(", ".join(cells))], allow_nan=False)


def test_a_log_of_another_user_is_not_reported_as_empty(tmp_path, install, monkeypatch):
    def denied(target):
        raise PermissionError

    install("journalctl", "")
    monkeypatch.setattr(logs, "_log_file", denied)
    assert "use sudo" in read(tmp_path)["warnings"]["notes"][-1]["text"]
    entry = {"MESSAGE": f"{utc_text(unix_seconds())} [info     ] fine"}
    install("journalctl", f"echo '{json.dumps(entry)}'")
    assert read(tmp_path)["warnings"] == {"rows": [], "notes": []}
