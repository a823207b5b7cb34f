"""Tests the parser for efficiency profiles: accepted spellings, errors with line numbers, and the
schema.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs.
"""

import json
import random

import jsonschema
import pytest
import yaml

from esnode.base.inputs.errors import BadDocument
from esnode.control.policy.model import Alert, ThrottlePower
from esnode.control.policy.parser import parse_profile
from esnode.control.policy.schema import json_schema
from tests.architecture.source_files import ROOT
from tests.support.builders.profiles import rule

TEXT = """\
apiVersion: v1
kind: EfficiencyProfile
metadata: {name: night, version: 1.10}
selectors: {match_tags: {env: no}}
policies:
  - name: hot
    target: gpu_temp_celsius
    condition: "> 80"
    duration: 2m
    action: {type: throttle_power, parameters: {limit_watts: 400}}
  - name: slow
    target: tokens_per_watt
    condition: < 0.5
    action: {type: alert, channel: ops}
"""
EXAMPLES = [path.read_text() for path in sorted((ROOT / "docs/examples/profiles").iterdir())]


def test_values_keep_their_spelling():
    profile = parse_profile(TEXT)
    assert (profile.version, profile.match_tags) == ("1.10", {"env": "no"})
    assert [(item.condition_text, item.action) for item in profile.rules] == [
        ("gpu_temp_celsius > 80 for 120s", ThrottlePower(floor_watts=400)),
        ("tokens_per_watt < 0.5", Alert(channel="ops")),
    ]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("match_tags", "matchTags"),
        ("> 80", ">80"),
        ("> 80", "> 80°C"),
        ("> 80", " > 80.0 C"),
        ("limit_watts: 400", "limit: 0.4kW"),
        ("parameters: {limit_watts: 400}", "limit_watts: 400.0"),
        ("2m", "120 seconds"),
    ],
)
def test_equivalent_spellings_parse_equally(old, new):
    text = TEXT.replace(old, new)
    assert parse_profile(text) == parse_profile(TEXT)
    jsonschema.validate(yaml.safe_load(text), json_schema())


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("> 80", "> hot", "line 8: .*not one number"),
        ("> 80", "> 180F", "line 8: .*unit"),
        ("> 80", "> nan", "line 8: "),
        ("> 80", "> 80,5", "line 8: .*write 80.5"),
        ("> 80", "=> 80", "line 8: .*not a condition"),
        ('"> 80"', "> 80", "line 8: quote"),
        ("2m", "2", "line 9: .*no unit"),
        ("duration", "duraton", "line 9: .*did you mean duration"),
        ("gpu_temp_celsius", "heat", "line 7: .*not one of gpu_temp_celsius"),
        ("400", "-4", "line 10: .*negative"),
        ("400", "[4]", "line 10: .*Expected"),
        ("400", "400, limit: 300", "line 10: .*twice"),
        ("limit_watts: 400", "", "line 10: .*needs the parameter `limit_watts`"),
        ("name: slow", "name: hot", "line 11: .*twice"),
        ("match_tags", "tags", "line 4: .*unknown field"),
        ("selectors: {match_tags: {env: no}}", "match_tags: {a: b}", "line 4: .*indentation"),
        ("alert,", "optimize_power, max_slowdown: 5,", "line 14: .*5%"),
        ("ops", '"\\ud800"', "line 14: .*Unicode"),
        ("kind: EfficiencyProfile", "", "line 1: .*kind"),
    ],
)
def test_errors_name_line_and_cause(old, new, error):
    with pytest.raises(BadDocument, match=error):
        parse_profile(TEXT.replace(old, new))


def test_unknown_keys_only_warn():
    assert parse_profile(f"{TEXT}team: ml\n").warnings == ("line 15: team: unknown field, ignored",)


@pytest.mark.parametrize("text", EXAMPLES, ids=range(3))
def test_examples_are_valid_as_yaml_and_json(text):
    document = yaml.safe_load(text)
    jsonschema.validate(document, json_schema())
    assert parse_profile(json.dumps(document, indent="\t")) == parse_profile(text)
    assert parse_profile(text).warnings == ()


@pytest.mark.parametrize("comparison", ["<", "<=", ">", ">=", "=", "==", "!="])
def test_an_unknown_reading_meets_no_condition(comparison):
    assert not rule(f"gpu_utilization {comparison} 5", "alert").condition.is_met(None)


@pytest.mark.slow
def test_mutated_profiles_parse_or_fail_cleanly():
    rng, rejected = random.Random(1), 0
    junk = ["null", "[]", "{}", "1e999", "-1", "''", "true", "{a: [b]}", "&a", "*a", "9" * 500]
    for _ in range(300):
        words = rng.choice([TEXT, *EXAMPLES]).replace("\n", " \n").replace("}", " }").split(" ")
        words[rng.choice([at + 1 for at, w in enumerate(words) if w[-1:] == ":"])] = rng.choice(
            junk
        )
        try:
            assert parse_profile(" ".join(words)).name
        except BadDocument:
            rejected += 1
    assert 0 < rejected < 300


@pytest.mark.parametrize("value", ["1,000", "1, 000", "1,000 W", "0,4kW", "1,000,000"])
def test_comma_in_a_flow_value_is_refused(value):
    with pytest.raises(BadDocument, match=r"line 10: the comma in .* quote a value"):
        parse_profile(TEXT.replace("400", value))


def test_quoted_thousands_separator_is_read():
    profile = parse_profile(TEXT.replace("400", '"1,000"'))
    assert profile.rules[0].action == ThrottlePower(floor_watts=1000)


@pytest.mark.parametrize(
    "field",
    [
        "enabled: false", "enabled: 'no'", "disabled: true", "dry_run: true", "dryRun: yes",
        "selector: {node: a}", "gpus: [0]", "duration_seconds: 60", "excludeNodes: [a]",
        "mode: monitor", "simulate: true", "000: 1",
    ],
)  # fmt: skip
@pytest.mark.parametrize("indent", ["", "    "])
def test_unknown_field_that_would_widen_a_policy_is_refused(field, indent):
    with pytest.raises(BadDocument, match="line 15: "):
        parse_profile(f"{TEXT}{indent}{field}\n")


@pytest.mark.parametrize("field", ["enabled: true", "dry_run: false", "owner: ml"])
def test_unknown_field_without_effect_only_warns(field):
    assert len(parse_profile(f"{TEXT}    {field}\n").warnings) == 1


@pytest.mark.parametrize("indices", ["first", "3-1", "0..3", "''"])
def test_malformed_gpu_index_is_refused(indices):
    with pytest.raises(BadDocument, match="is not a list of GPU indices"):
        parse_profile(TEXT.replace("env: no", f"gpu_index: {indices}"))
