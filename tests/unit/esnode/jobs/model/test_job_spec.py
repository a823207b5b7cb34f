"""The job spec's accepted forms, and the error for each mistake."""

import pytest

from esnode.jobs.model.spec import KEYS, JobSpec
from esnode.jobs.model.spec_parser import (
    SpecRefused,
    document_of,
    read_spec,
    spec_notes,
    spec_of,
)

SMALLEST = 'name: ticker\ncommand: [bash, -c, "echo hi"]\ndevices: {gpu: 1}\n'


def test_the_smallest_spec_has_a_default_for_everything_else():
    spec = read_spec(SMALLEST)

    assert spec == JobSpec(name="ticker", command=("bash", "-c", "echo hi"), gpu_count=1)
    assert spec.restart_policy == "never"
    assert spec.stop_grace_seconds == 30.0


def test_spec_can_be_json():
    spec = read_spec('{"name": "a", "command": ["true"], "restart": {"policy": "always"}}')

    assert spec.restart_policy == "always"


def test_spec_round_trips_without_storing_defaults():
    spec = read_spec(
        SMALLEST
        + "environment: {A: 1, B: text}\nstop: {grace: 90s}\nmemory: 40GiB\n"
        + "power: {minimum: 200W, expected: 500}\nplacement: {racks: r01}\n"
    )

    document = document_of(spec)

    assert spec_of(document) == spec
    assert document["stop"] == {"grace": "90s"}
    assert "priority" not in document
    assert spec.memory_bytes == 40 * 1024**3
    assert spec.minimum_watts == 200


@pytest.mark.parametrize("grace", ["12d", "12345.678s", "0.1234567s", "1ms"])
def test_duration_round_trips_exactly(grace):
    spec = read_spec(f"{SMALLEST}stop: {{grace: {grace}}}")

    assert spec_of(document_of(spec)) == spec


@pytest.mark.parametrize(
    "more",
    [
        pytest.param(f"priority: 0x{'f' * 5000}", id="hexadecimal"),
        pytest.param(f"priority: 1{':59' * 4000}", id="sexagesimal"),
        pytest.param(f"devices: {{gpu: 0b{'1' * 20_000}}}", id="in a mapping"),
        pytest.param(f'power: {{minimum: "{"9" * 5000}W"}}', id="as text"),
    ],
)
def test_unrepresentable_number_is_a_spec_error(more):
    with pytest.raises(SpecRefused):
        read_spec(SMALLEST + more)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        pytest.param("", "is not a mapping", id="nothing"),
        pytest.param("- a", "is not a mapping", id="list"),
        pytest.param("name: a", "command: is missing", id="no command"),
        pytest.param("name: a\ncommand: run me", "write a list", id="command as one text"),
        pytest.param("name: a\ncommand: []", "is not a list", id="empty command"),
        pytest.param("name: A b\ncommand: [x]", "is not a name", id="name"),
        pytest.param("name: a\ncommand: [x]\nprio: 3", "did you mean priority?", id="misspelt"),
        pytest.param(
            "name: a\ncommand: [x]\ndevices: {gpus: 1}", "did you mean devices.gpu?", id="nested"
        ),
        pytest.param("name: a\ncommand: [x]\ndevices: 2", "not a mapping of gpu", id="group"),
        pytest.param("name: a\ncommand: [x]\npriority: 12", "outside 0 to 9", id="priority"),
        pytest.param("name: a\ncommand: [x]\npriority: true", "whole number", id="truth as number"),
        pytest.param("name: a\ncommand: [x]\nstop: {grace: 5}", "no unit", id="bare duration"),
        pytest.param("name: a\ncommand: [x]\nmemory: 3 potatoes", "not a size", id="size"),
        pytest.param("name: a\ncommand: [x]\nmemory: .nan", "not a size", id="nan"),
        pytest.param("name: a\ncommand: [x]\npriority:", "has no value", id="empty value"),
        pytest.param("name: a\nname: b\ncommand: [x]", "duplicate key", id="twice"),
        pytest.param("a: &x [1]\nb: *x", "an alias", id="alias"),
        pytest.param("name: [", "is not YAML", id="broken"),
        pytest.param("name: a\x00", "is not YAML", id="nul"),
        pytest.param(
            'name: a\ncommand: ["\\ud800"]',
            "which is not valid Unicode",
            id="bytes",
        ),
        pytest.param(
            'name: a\ncommand: [x]\nworkdir: "/\\e[2J"', "non-printable characters", id="escape"
        ),
        pytest.param(
            'name: a\ncommand: [x]\nplacement: {nodes: "\\e[2J"}',
            "non-printable characters",
            id="escape in a node",
        ),
        pytest.param(
            'name: a\ncommand: [x]\nmetrics_url: "http://a b/"',
            "characters not allowed in a URL",
            id="blank in a URL",
        ),
        pytest.param(
            "name: a\ncommand: [x]\nenvironment: {ESNODE_JOB_ID: 1}",
            "which the agent sets",
            id="ours",
        ),
        pytest.param(
            "name: a\ncommand: [x]\nenvironment: {'A=B': 1}",
            "invalid variable name",
            id="odd variable",
        ),
        pytest.param("name: a\ncommand: [x]\nstop: {signal: STOP}", "is not one of", id="signal"),
        pytest.param(
            "name: a\ncommand: [x]\nadapter: engine", "engine.url: is needed", id="engine"
        ),
        pytest.param(
            "name: a\ncommand: [x]\nidempotent: true\nengine: {replicated: true}",
            "other jobs never run two copies at once",
            id="two copies of no server",
        ),
        pytest.param(
            "name: a\ncommand: [x]\nadapter: engine\ncheckpoint: {class: app}\n"
            "engine: {kind: vllm, url: 'http://127.0.0.1:8000', replicated: true}",
            "two copies would write conflicting checkpoints",
            id="two copies with a state",
        ),
        pytest.param(
            "name: a\ncommand: [x]\ndevices: {gpu_model: h100}", "devices.gpu is 0", id="model"
        ),
        pytest.param(
            "name: a\ncommand: [x]\npower: {minimum: 500, expected: 400}",
            "is above power.expected",
            id="watts",
        ),
        pytest.param(
            "name: a\ncommand: [x]\n? [1, 2]\n: 3\n", "a key must be text", id="list as key"
        ),
        pytest.param(
            "!!python/object/apply:os.system [id]", "unsupported YAML tag", id="python tag"
        ),
        pytest.param("idempotent: !!bool maybe", "is not a boolean", id="no truth"),
        pytest.param("cpus: !!int ''", "not a whole number", id="no number"),
        pytest.param("cpus: !!timestamp soon", "not a whole number", id="no time"),
        pytest.param("a: !!map [1]", "unsupported YAML tag", id="no mapping"),
        pytest.param(
            "name: a\ncommand: [x]\ncpus: {2026-01-01: 1}", "not a whole number", id="date as key"
        ),
        pytest.param(
            "name: a\ncommand: !!binary aGk=", "unsupported YAML tag", id="binary command"
        ),
        pytest.param(
            "name: a\ncommand: [x]\ndevices.gpu: 1\ndevices: {gpu: 2}",
            "devices.gpu: duplicate key",
            id="twice in two ways",
        ),
        pytest.param("a: " + "[" * 2000, "nested too deeply", id="deep"),
        pytest.param("x" * 200_000, "is too long", id="large"),
    ],
)
def test_spec_error_is_one_line_with_cause_and_location(text, line):
    with pytest.raises(SpecRefused) as refused:
        read_spec(text)

    assert any(line in one for one in refused.value.lines)
    assert all("\n" not in one and len(one) < 300 for one in refused.value.lines)


def test_all_spec_errors_are_reported_together():
    with pytest.raises(SpecRefused) as refused:
        read_spec("name: A b\ncommand: x\npriority: 99\ncpu: 4\n")

    assert len(refused.value.lines) == 4


@pytest.mark.parametrize(
    ("more", "note"),
    [
        pytest.param("preemptible: true", "never preempted", id="preemptible"),
        pytest.param("restart: {policy: always}", "from its beginning", id="restart"),
        pytest.param("command: [bash, python train.py]", "-c", id="shell"),
        pytest.param("workdir: runs/a", "is not an absolute path", id="relative workdir"),
    ],
)
def test_suspicious_spec_values_get_a_note(more, note):
    text = f"name: a\n{more}\n" + ("" if more.startswith("command") else "command: [x]\n")

    assert any(note in one for one in spec_notes(read_spec(text)))


@pytest.mark.parametrize("script", ["train", "run.sh", "my run.sh", "/data/my runs/start"])
def test_a_shell_script_gets_no_note(script):
    assert spec_notes(read_spec(f"name: a\ncommand: [bash, {script}]")) == ()


def test_every_spec_key_has_help_text():
    assert all(one.why and one.metavar for one in KEYS.values())
    assert list(KEYS)[:2] == ["name", "command"]
