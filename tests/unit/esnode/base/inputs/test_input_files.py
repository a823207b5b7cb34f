"""Tests the shared file loader, and the configuration, job and rack files that use it."""

import json
import os

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.agent.api.auth import auth_policy_of
from esnode.base.inputs import files
from esnode.base.inputs.documents import parse_json, parse_toml, parse_yaml
from esnode.base.inputs.errors import BadDocument
from esnode.jobs.model.spec_parser import SpecRefused, read_spec, spec_notes
from esnode.jobs.model.stored_spec import decode_stored_spec, encode_stored_spec
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.genesis_file import NAME_PATHS, read_rack_spec
from esnode.telemetry.collectors.textfile import TextfileCollector
from tests.support.builders.config_files import load_all, problems_of

SEEDED = settings(derandomize=True, deadline=None)
JOB = "name: a\ncommand: [x]\n"
RACKS = {
    "toml": 'rack = "R01"\nbudget = 9000\n[[slots]]\nslot = "u1"\nnode = "N1"\nfloor = 400\n',
    "yaml": "rack: R01\nbudget: 9000\nslots:\n- {slot: u1, node: N1, floor: 400}\n",
    "json": '{"rack":"R01",\n\t"budget":9000,"slots":[{"slot":"u1","node":"N1","floor":400}]}',
}
BOMB = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(12))


def rack(path, content):
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return read_rack_spec(files.load_document(path, verbatim=NAME_PATHS))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_any_supported_encoding_and_line_ending_is_read(tmp_path, encoding, line_end):
    def saved(text):
        return text.replace("\n", line_end).encode(encoding)

    for kind, text in RACKS.items():
        for name in (f"rack.{kind.upper()}", "rack.txt"):
            spec = rack(tmp_path / name, saved(text))
            assert (spec.domain_id, spec.budget_watts, spec.slots[0].node) == (
                "rack:r01",
                9000,
                "n1",
            )
    assert read_spec(saved(JOB)) == read_spec(JOB)
    assert load_all(tmp_path, file=saved("# é\nwork_count = 3\n")).config.work_count == 3
    (tmp_path / "a.prom").write_bytes(saved("first 1\nsecond 2\n"))
    families = TextfileCollector(str(tmp_path)).read().families
    assert [family.name for family in families] == ["first", "second"]


@pytest.mark.parametrize(
    ("kind", "text", "cause"),
    [
        ("toml", "a = 1\na = 2", "line 2.*duplicate key 'a'"),
        ("yaml", "a: 1\n'a': 2", "line 2: duplicate key 'a'"),
        ("json", '{"a": 1, "a": 2}', "duplicate key 'a'"),
        ("toml", RACKS["toml"] + "#\n" * 600_000, "too long"),
        ("toml", "a." * 400_000 + "a = 1", "nested too deeply"),
        ("toml", "a = " + "[" * 40 + "]" * 40, "nested too deeply"),
        ("toml", "a = 0x" + "f" * 5000, "too large"),
        ("json", "[" * 100_000, "nested too deeply"),
        ("yaml", "a: &a [*a]", "nested too deeply"),
        ("toml", "```toml\na = 1\n```", "Markdown code fence"),
        ("yaml", "a:\xa01\nb: 2", "non-breaking spaces"),
        ("json", '{"a": 1,\n}', "trailing comma"),
        ("json", "// rack\n{}", "comments"),
        ("json", "", "it is empty"),
        ("yaml", BOMB, "more than 50,000 values"),
        ("yaml", "a: 1\n---\na: 2", "second YAML document"),
        ("yaml", 'a: "\\UFFFFFFFF"', "invalid escape"),
        ("toml", "a = 1".encode("utf-16-le"), "save it as UTF-8"),
    ],
    ids=lambda value: repr(value[:16]),
)
def test_bad_document_is_rejected_with_its_cause(tmp_path, kind, text, cause):
    with pytest.raises(BadDocument, match=cause):
        rack(tmp_path / f"rack.{kind}", text)


@pytest.mark.parametrize("kind", RACKS)
def test_unquoted_number_with_a_thousands_point_is_refused(tmp_path, kind):
    with pytest.raises(PowerCommandError, match=r"'1\.000' is ambiguous"):
        rack(tmp_path / f"rack.{kind}", RACKS[kind].replace("400", "1.000"))


def test_rack_yaml_has_merge_keys_and_no_octal(tmp_path):
    text = "rack: 07\nbudget: 9kW\nslots:\n- &a {slot: 010, floor: 0400}\n- {<<: *a, slot: no}\n"
    slots = rack(tmp_path / "rack.yaml", text).slots
    assert [(slot.name, slot.floor_watts) for slot in slots] == [("010", 400), ("no", 400)]


def test_pipe_is_read():
    reader, writer = os.pipe()
    os.write(writer, b"a: 1")
    os.close(writer)
    with open(reader):
        assert files.load_document(f"/dev/fd/{reader}") == {"a": 1}


def test_pipe_without_a_writer_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "PIPE_WRITER_SECONDS", 0)
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(BadDocument, match="no process wrote"):
        files.read_file(tmp_path / "pipe")


@pytest.mark.parametrize(
    "word",
    ["3.10", "010", "12:30", "2024_01", "0x1F", "True", "no", "null", "~", "2024-01-01", "="],
)
def test_command_and_environment_stay_as_written(word):
    spec = read_spec(f"name: a\ncommand: [x, {word}]\nenvironment: {{ON: {word}, EMPTY: }}")
    assert spec.command == ("x", word)
    assert dict(spec.environment) == {"ON": word, "EMPTY": ""}
    assert decode_stored_spec(encode_stored_spec(spec)) == spec


def test_json_command_stays_as_written():
    spec = read_spec('{\n\t"name": "a", "command": ["\\ud83d\\ude00", 3.10, 1e-4, -0, true]}')
    assert spec.command == ("\U0001f600", "3.10", "1e-4", "-0", "true")


def test_placement_names_are_folded_or_refused():
    spec = read_spec(JOB + "placement:\n  nodes: N1, n2\n  racks: [R01, 010]")
    assert (spec.nodes, spec.racks) == (("n1", "n2"), ("r01", "010"))
    with pytest.raises(SpecRefused, match="try 'gpu-1'"):
        read_spec(JOB + "placement: {nodes: [GPU_1]}")


def test_stored_spec_keeps_its_meaning():
    stored = (
        '{"name":"a","command":["x"],"memory":64000,"stop":{"grace":"1.125s"},'
        '"placement":{"nodes":["GPU_1"]}}'
    )
    spec = decode_stored_spec(stored)
    assert (spec.memory_bytes, spec.stop_grace_seconds, spec.nodes) == (64000, 1.125, ("GPU_1",))


def test_memory_without_a_unit_gets_a_note():
    notes = spec_notes(read_spec(JOB + "memory: 64000\ndevices: {gpu: 1, gpu_memory: 80}"))
    assert ["unit missing" in note for note in notes] == [True, True]
    assert spec_notes(read_spec(JOB + "memory: 64000MB")) == ()


def test_gpus_field_points_to_devices():
    with pytest.raises(SpecRefused, match=r"devices: \{gpu: N\}"):
        read_spec(JOB + "gpus: 1")


@pytest.mark.parametrize("value", ['"0-3"', '"0 - 1, 2 3"', "[0, 1, 2, 3]", '["0-2", 3]'])
def test_gpu_list_spellings_are_normalized(tmp_path, value):
    config = load_all(tmp_path, file=f"gpu_visible_devices = {value}").config
    assert config.gpu_visible_devices == "0,1,2,3"


@pytest.mark.parametrize("home", ["~", "$HOME", "${HOME}"])
def test_home_is_expanded(tmp_path, home):
    loaded = load_all(tmp_path, file=f'state_dir = "{home}/x"', environment={"HOME": "/home/u"})
    assert loaded.config.state_dir == "/home/u/x"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('state_dir = "$SCRATCH/x"', "write the full path"),
        ('gpu_visible_devices = "3-0"', "write 0-3"),
        ('network_exclude = "veth.*"', "regular expression"),
        pytest.param(f'app_metrics_url = "{"://" * 300_000}"', "not an http", id="long-url"),
        ('tags = "a=1,a=2"', "duplicate key"),
        ("metrics_series_max = 10.000", "ambiguous"),
    ],
)
def test_ambiguous_settings_are_rejected(tmp_path, line, cause):
    (problem,) = problems_of(tmp_path, file=line)
    assert cause in problem


@pytest.mark.parametrize("name", ["VERSION", "HOME", "TOKEN", "PORT", "LOG_DIR", "CLUSTER_NAME"])
def test_unrelated_variable_is_a_warning(tmp_path, name):
    (warning,) = load_all(tmp_path, environment={f"ESNODE_{name}": "secret"}).warnings
    assert f"ESNODE_{name} " in warning
    assert "secret" not in warning


def test_only_the_first_errors_are_reported(tmp_path):
    problems = problems_of(tmp_path, file="".join(f"k{n} = 1\n" for n in range(4000)))
    assert len(problems) == 21
    assert problems[0].startswith("esnode.toml:1: unknown key 'k0'")
    assert "too many errors" in problems[-1]


def test_empty_token_disables_control_over_tcp(tmp_path):
    config = load_all(tmp_path, file='[orchestrator]\nenabled = true\ntoken = ""').config
    assert config.orchestrator_token is None
    assert auth_policy_of(config) is None


@SEEDED
@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(10**15), 10**15) | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
        max_leaves=10,
    )
)
def test_generated_documents_round_trip(value):
    document = {"a": value}
    assert parse_yaml(yaml.safe_dump(document), aliases=True) == document
    assert parse_json(json.dumps(document)) == document


@SEEDED
@given(st.text("a01.:=,-?&*!<[]{}\"'\\ \t\n", max_size=20))
def test_any_text_is_parsed_or_refused_in_one_line(text):
    errors = []
    for parse in (parse_toml, parse_json, parse_yaml):
        try:
            parse(text)
        except BadDocument as error:
            errors.append(str(error))
    assert all(error.isprintable() for error in errors)
