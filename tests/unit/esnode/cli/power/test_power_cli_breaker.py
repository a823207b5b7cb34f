"""`esnode power budget set --breaker`, against a mock agent."""

import re

import pytest

from tests.support.harness.power.power_machines import (
    domain_config_of,
    found,
    operators_machine,
    rack_agent,
)

BREAKER = "--breaker 60A --volts 208 --phases 3"


@pytest.fixture
def rack(tmp_path, monkeypatch):
    machine = operators_machine(tmp_path, monkeypatch)
    file = tmp_path / "r01.toml"
    file.write_text(file.read_text().replace("margin = 0", "margin = 0.03"))
    with rack_agent(machine) as agent:
        found(machine, agent)
        yield lambda line: machine.power(*f"budget set r01 {line} --wait 0s --yes".split()), agent


@pytest.mark.parametrize(("option", "peak"), [("", None), ("--peak breaker", 21_615)])
def test_breaker_sets_the_continuous_budget_and_a_peak_only_on_request(rack, option, peak):
    run, agent = rack

    result = run(f"{BREAKER} {option}")

    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).peak_watts) == (
        17_292,
        peak,
    )
    assert "60 A x 208 V line to line x 1.732 = 21,615 VA" in result.stderr
    assert "power factor 1 (assumed" in result.stderr
    assert "21,615 W x 80% = 17,292 W" in result.stderr


def test_contract_is_the_budget_and_the_breaker_its_peak(rack):
    run, agent = rack

    run(f"15kW {BREAKER} --peak breaker")

    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).peak_watts) == (
        15_000,
        21_615,
    )


def test_later_budget_takes_its_peak_from_the_recorded_breaker(rack):
    run, agent = rack
    run(BREAKER)

    run("15kW --peak breaker")
    refused = run("22kW --peak breaker")

    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).peak_watts) == (
        15_000,
        21_615,
    )
    assert refused.exit_code == 2
    assert "is rated for 21,615 W" in refused.stderr


def test_budget_without_a_peak_is_strict_and_names_the_option_that_keeps_the_peak(rack):
    run, agent = rack
    run(f"{BREAKER} --peak breaker")

    preview = " ".join(run("15kW").stderr.split())
    assert domain_config_of(agent).peak_watts is None

    option = re.search(r"removes the peak of 21,615 W; .*?`(--peak .*?)`", preview)[1]
    run(f"15kW {option}")
    assert domain_config_of(agent).peak_watts == 21_615


@pytest.mark.parametrize(("option", "is_warned"), [("", True), ("--spread", False)])
def test_preview_warns_that_one_phase_could_be_overloaded(rack, option, is_warned):
    run, _ = rack

    result = run(f"{BREAKER} {option} --dry-run")

    assert ("one phase carries 5,764 W" in " ".join(result.stdout.split())) == is_warned


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("", "pass either WATTS"),
        (f"17.3kW {BREAKER}", "above the breaker's continuous rating of 17,292 W"),
        ("10kW --spread", "needs --breaker with --phases 3"),
        ("10kW --power-factor 0.9", "pass either WATTS"),
        ("--breaker 60A --volts 208", "pass either WATTS"),
        ("--breaker 32A --volts 230 --phases 3", "230LN"),
        ("10kW --breaker-factor 1", "pass either WATTS"),
        (f"{BREAKER} --breaker-factor 1.25", "from 0.5 to 1"),
        (f"{BREAKER} --breaker-factor 1 --peak breaker", "no room for a peak"),
        ("10kW --peak breaker", "needs --breaker"),
        (f"{BREAKER} --peak 22kW", "above the breaker's rating"),
    ],
)
def test_incomplete_or_conflicting_options_sign_nothing(rack, line, text):
    run, agent = rack

    result = run(line)

    assert (result.exit_code, domain_config_of(agent).budget_watts) == (2, 20_000)
    assert text in result.stderr


def test_breaker_factor_replaces_the_80_percent_rule(rack):
    run, agent = rack

    result = run("--breaker 32A --volts 400 --phases 3 --breaker-factor 100%")

    assert domain_config_of(agent).budget_watts == 22_170
    assert "22,170 W x 100% = 22,170 W\n" in result.stderr


@pytest.mark.parametrize(
    ("options", "watts"),
    [
        ("--volts 200-240V --phases 3PH", 16_627),
        ("--volts 380-415VAC --phases 3-phase", 31_592),
        ("--volts 220-240/380-415V --phases 3", 31_592),
        ("--volts 200-240 --phases 1ph", 9_600),
    ],
)
def test_nameplate_range_counts_at_its_lowest_voltage(rack, options, watts):
    run, agent = rack

    result = run(f"--breaker 60A {options}")

    assert domain_config_of(agent).budget_watts == watts, result.output
