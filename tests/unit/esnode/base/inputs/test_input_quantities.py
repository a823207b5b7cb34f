"""Every input spells watts, durations and sizes the same way."""

import re
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.base.inputs import quantities
from esnode.base.inputs.errors import BadValue
from esnode.cli.shared import params
from esnode.cli.shared.durations import seconds_of
from esnode.config import ConfigError, load
from esnode.config.values import format_duration
from esnode.jobs.model.spec_parser import SpecRefused, read_spec
from esnode.power.budgets.quantities import BadQuantity, read_watts
from esnode.views.text.tables import measures
from tests.architecture.source_files import ROOT
from tests.support.examples import examples

SEEDED = settings(derandomize=True, deadline=None, max_examples=examples(200))
PARSERS = {
    "Power": quantities.parse_watts,
    "Duration": quantities.parse_seconds,
    "Size": quantities.parse_bytes,
    "Count": quantities.parse_count,
    "Ratio": quantities.parse_ratio,
}


def setting(name, text):
    return getattr(load(flags={name: text}, environment={}, file=None).config, name)


def job(text):
    return read_spec(f"name: a\ncommand: [x]\n{text}")


@pytest.mark.parametrize(
    "text",
    ["5200", "5200W", "5,200", "5 200 w", "5\u202f200\xa0W", "5'200", "5.2kW", "5.200 KW", "05200"],
)
def test_watts_parse_alike_in_every_input(text):
    assert read_watts(text) == 5200
    assert setting("power_limit_watts", text) == 5200
    assert job(f"power:\n  minimum: {text}").minimum_watts == 5200
    assert measures.WATTS.read(text) == 5200


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("3,4kW", "write 3.4kW"),
        ("17,500 kW", "write 17.5kW or 17500kW"),
        ("5.000", "write 5 or 5000"),
        ("0,500", "write 0.500"),
        ("1.200,5", "ambiguous separators"),
        ("3 4kW", "ambiguous separators"),
        ("30mW", "milliwatts"),
        ("5 kWh", "not a power value"),
        (f"5{' ' * 50}x", "not a power value"),
    ],
)
def test_unclear_watts_are_refused_with_the_cause(text, cause):
    with pytest.raises(BadQuantity, match=cause):
        read_watts(text)
    with pytest.raises(ConfigError, match=cause):
        setting("power_limit_watts", text)
    with pytest.raises(SpecRefused, match=cause):
        job(f"power:\n  minimum: {text}")


@pytest.mark.parametrize("text", ["90s", "1m30s", "1M30S", "1 min 30 sec", "1.5m", "0:01:30"])
def test_durations_parse_alike_in_every_input(text):
    assert setting("ipmi_interval", text) == 90
    assert job(f"stop:\n  grace: {text}").stop_grace_seconds == 90
    assert seconds_of("--wait", text) == params.SECONDS(text) == 90
    assert measures.SECONDS.read(text) == 90


@pytest.mark.parametrize("text", ["", "1h30", "1m1m", "1s1h", "1e999s", "0:61:00"])
def test_malformed_durations_are_rejected(text):
    with pytest.raises(BadValue):
        quantities.parse_seconds(text, bare_unit="s")


@pytest.mark.parametrize(
    ("text", "size", "gib"),
    [("80Gi", 80 << 30, 80), ("80gb", 80e9, 75), ("80G", 80e9, 75), ("1.5 TiB", 3 << 39, 1536)],
)
def test_sizes_parse_alike_in_every_input(text, size, gib):
    assert job(f"memory: {text}").memory_bytes == params.SIZE(text) == size
    assert setting("checkpoint_budget_gib", text) == gib


def test_small_rate_limit_does_not_round_to_unlimited():
    assert setting("checkpoint_rate_mib_per_second", "100kB/s") == 1


@pytest.mark.parametrize("kind", PARSERS)
def test_documented_spellings_are_accepted_or_rejected_as_listed(kind):
    row = re.search(rf"\| {kind} \|(.*)\|(.*)\|", (ROOT / "docs/input.md").read_text("utf-8"))
    accepted, refused = (re.findall("`(.*?)`", cell) for cell in row.groups())
    assert min(map(PARSERS[kind], accepted)) > 0
    for text in refused:
        with pytest.raises(BadValue):
            PARSERS[kind](text)


@SEEDED
@given(st.integers(0, 10**8))
def test_printed_watts_round_trip(watts):
    assert read_watts(f"{watts:,} W") == read_watts(f"{watts / 1000} kW") == watts


@SEEDED
@given(st.floats(min_value=0, allow_infinity=False))
def test_stored_durations_round_trip(seconds):
    assert quantities.parse_seconds(format_duration(seconds)) == seconds


@SEEDED
@given(st.text("0019.,_' e+-:", max_size=9), st.sampled_from(["", "kW", "s", "Gi", "%"]))
def test_any_text_is_parsed_or_refused(number, unit):
    for parse in PARSERS.values():
        with suppress(BadValue):
            assert parse(number + unit) >= 0
