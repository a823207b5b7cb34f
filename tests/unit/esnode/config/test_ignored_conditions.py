"""The setting `ignore_conditions`: its spellings, its refusals, and the line that sets it."""

import random
import tomllib

import pytest

from cluster.status.conditions import KIND_TRAITS, Condition, ConditionKind, Severity
from esnode.base.inputs.errors import BadValue
from esnode.config.ignored_conditions import parse_ignored_conditions
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.ignoring.kinds import DIAGNOSES, REFUSALS, Parts
from tests.support.builders.config_files import load_all, problems_of

UUID = "GPU-5a889549-86cd-3b1b-685e-24042771850c"


def ignoring(*entries):
    return IgnoredConditions(entries=parse_ignored_conditions(entries), gpu_indices=((UUID, 3),))


@pytest.mark.parametrize("kind", ConditionKind)
def test_every_kind_can_be_ignored_or_says_why_not(tmp_path, kind):
    assert (kind in DIAGNOSES) != (kind in REFUSALS), "add the kind to DIAGNOSES or to REFUSALS"
    subject = "" if DIAGNOSES.get(kind) is Parts.NONE else UUID
    condition = Condition.of(kind, subject=subject)
    line = IgnoredConditions().applied_to(condition).ignore_line

    if kind in REFUSALS:
        (problem,) = problems_of(tmp_path, file=f'ignore_conditions = ["{kind}"]')
        assert f"cannot be ignored: {REFUSALS[kind]}" in problem
        assert not line
        assert IgnoredConditions(entries=(kind,)).applied_to(condition) == condition
    else:
        entries = load_all(tmp_path, file=line).config.ignore_conditions
        notice = IgnoredConditions(entries=entries).applied_to(condition)
        assert (notice.kind, notice.severity) == ("condition_ignored", Severity.INFO)
        assert condition.message in notice.message


@pytest.mark.parametrize(("part", "is_offered"), [("configuration", False), ("cluster", True)])
def test_no_line_is_offered_for_a_file_that_the_agent_cannot_load(part, is_offered):
    condition = Condition.of(ConditionKind.SERVICE_UNAVAILABLE, subject=part)

    assert bool(IgnoredConditions().applied_to(condition).ignore_line) == is_offered


@pytest.mark.parametrize("kind", [ConditionKind.CONDITION_IGNORED, ConditionKind.FAN_ABSENT])
def test_new_notices_have_no_flag_and_no_effect(kind):
    traits = KIND_TRAITS[kind]

    assert traits == type(traits)(Severity.INFO, traits.summary, has_flag=False)


def test_file_and_environment_give_the_same_entries(tmp_path):
    file = 'ignore_conditions = ["Hardware-Degraded: Fan 3A", "swap", "swap"]'
    variables = {"ESNODE_IGNORE_CONDITIONS": "hardware_degraded:Fan 3A, swap,"}

    for loaded in (load_all(tmp_path, file=file), load_all(tmp_path, environment=variables)):
        assert loaded.config.ignore_conditions == ("hardware_degraded:Fan 3A", "swap")


@pytest.mark.parametrize("part", [UUID, UUID.lower(), "3", "03", "GPU 3", "gpu3", "gpu:3"])
def test_gpu_is_named_by_its_uuid_or_its_index(part):
    ignored = ignoring(f"gpu_fault:{part}")

    assert ignored.covers("gpu_fault", UUID)
    assert not ignored.covers("gpu_fault", "GPU-other")
    assert not ignored.covers("gpu_fault")
    assert not ignored.covers("gpu_ecc", UUID)


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ('["hardware_degarded:FAN3"]', "did you mean hardware_degraded?"),
        ('["gpu-overheating"]', "did you mean overheating?"),
        ('["all"]', "is not a kind of condition"),
        ('["gpu_fault:"]', 'write "gpu_fault" for the whole node'),
        ('["gpu_fault:FAN3"]', "names no GPU"),
        ('["hardware_degraded:FAN*"]', "has a wildcard"),
        ('["swap:sda"]', "applies to the whole node"),
        ('["swap:a\\nb"]', "is not KIND or KIND:PART"),
        ("[3]", "is not KIND or KIND:PART"),
        ("true", "not a list"),
        (str(["swap"] * 257), "more than 256 entries"),
    ],
    ids=lambda text: text[:30],
)
def test_bad_entry_gets_one_error(tmp_path, value, words):
    (problem,) = problems_of(tmp_path, file=f"ignore_conditions = {value}")

    assert problem.startswith("esnode.toml:1: ignore_conditions: ")
    assert words in problem


def test_printed_line_ignores_any_part_and_keeps_the_present_entries():
    generator = random.Random(1)
    characters = "aZ09 :/,.\"\\'#_-é风*"
    for _ in range(300):
        part = "".join(generator.choices(characters, k=generator.randint(1, 12))).strip()
        condition = Condition.of("hardware_degraded", subject=part)

        line = ignoring("swap").applied_to(condition).ignore_line
        entries = tomllib.loads(line)["ignore_conditions"]

        if "*" in part:
            with pytest.raises(BadValue, match="wildcard"):
                ignoring(*entries)
        else:
            assert ignoring(*entries).covers("hardware_degraded", part), line
            assert ignoring(*entries).covers("swap")


@pytest.mark.parametrize("text", ['["swap", "folder_hung:/a,b"]', " ['swap','folder_hung:/a,b',]"])
def test_variable_takes_the_printed_list(text):
    assert parse_ignored_conditions(text) == ("swap", "folder_hung:/a,b")


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("[swap, gpu_fault:0]", "is not a list"),
        ("[" * 5000, "is not a list"),
        ("swap gpu_fault:0", "separate entries by commas"),
        ("swap;gpu_ecc", "separate entries by commas"),
    ],
    ids=["unquoted", "nested", "space", "semicolon"],
)
def test_malformed_list_gets_the_right_spelling(text, advice):
    with pytest.raises(BadValue, match=advice):
        parse_ignored_conditions(text)
