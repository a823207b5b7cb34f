"""Power commands in a rack whose budget has a peak, against a mock agent."""

import pytest

from tests.support.builders.power_documents import founded, node_id, power_document
from tests.support.harness.power.power_machines import (
    domain_config_of,
    found,
    operators_machine,
    rack_agent,
)

SET_PEAK = "budget set r01 20kW --peak 25kW --wait 0s"


@pytest.fixture
def rack(tmp_path, monkeypatch):
    """Set up a rack with a budget of 20 kW.

    Yield a function that creates the budget with a given safety margin, and the fake agent.
    """
    machine = operators_machine(tmp_path, monkeypatch)

    def create(margin):
        file = tmp_path / "r01.toml"
        file.write_text(file.read_text().replace("margin = 0", f"margin = {margin}"))
        found(machine, agent)
        support = {node_id(number).hex(): True for number in range(1, 5)}
        power = power_document(founded())
        power["currencies"][0]["layout_support"] = support
        agent.answers["/v1/power"] = (200, power)
        return lambda line: machine.power(*line.split(), "--yes")

    with rack_agent(machine) as agent:
        yield create, agent


def test_peak_is_refused_with_a_margin_below_three_percent(rack):
    create, agent = rack

    result = create(0.02)(SET_PEAK)

    assert (result.exit_code, domain_config_of(agent).peak_watts) == (1, None)
    assert "margin of at least 3%" in result.output


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("margin set r01 2% --dry-run", 1, "margin of at least 3%"),
        ("slot add r01 pump --static 16kW", 1, "--peak 25000`"),
        ("slot add r01 pump --static 26kW", 1, "--peak WATTS`"),
        ("slot add r01 pump --static 1kW --dry-run", 0, "peak    25,000 W"),
        ("budget set r01 20kW --dry-run", 0, "Caps under a peak are upper bounds"),
        ("budget set r01 20kW --dry-run", 0, "MAX CAP  NEW MAX"),
        ("budget set r01 19kW --peak 25kW --dry-run", 0, "These caps follow the peak"),
        ("slot add r01 pump --static 1kW --dry-run", 0, "MAX CAP  NEW MAX"),
    ],
)
def test_previews_and_errors_account_for_the_peak(rack, line, code, text):
    run = rack[0](0.03)
    assert run(SET_PEAK).exit_code == 0

    result = run(line)

    assert (result.exit_code, text in result.output) == (code, True), result.output
