"""Tests changes to the list of nodes and fixed loads in a power budget, and to its safety margin.

The tests cover the rules that every node applies, and the commands against a fake agent.
"""

import itertools
import random

import pytest

from cluster.power.ledger.commands import ChangeFinished, ChangePrepared, JoinCommand, Slot
from cluster.power.units import FIRST_EPOCH
from tests.support.builders.power_documents import RACK, Log, founded, node_id
from tests.support.harness.power.power_machines import (
    domain_config_of,
    found,
    operators_machine,
    rack_agent,
)


def prepare(log, after=None, **change):
    return log.say(ChangePrepared(domain_id=RACK, **change), after=after).hash.hex()[:16]


def commit(log, change_id):
    log.say(ChangeFinished(domain_id=RACK, change_id=change_id, is_committed=True))


def test_preparing_never_raises_a_cap_and_committing_never_lowers_one():
    chance, log = random.Random(1), Log()
    log.say(founded())
    for _ in range(40):
        before = log.domain_config()
        slot = Slot(name=f"u0{chance.randrange(6)}", floor_watts=chance.randrange(2000))
        change_id = prepare(log, slots=(slot,), margin_ppm=chance.randrange(100_000))
        pending = log.domain_config()
        commit(log, change_id)
        after = log.domain_config()

        assert after.layout.slot(slot.name).floor_watts == slot.floor_watts
        assert pending.version.replaces(before.version)
        assert after.version.replaces(pending.version)
        for other, usable in itertools.product((before, after), pending.slots):
            assert pending.version.watts <= other.version.watts
            assert usable.floor_watts <= other.layout.slot(usable.name).floor_watts


def test_concurrent_changes_are_both_charged():
    log = Log()
    genesis = log.say(founded())
    for name in ("a", "b"):
        prepare(log, genesis, slots=(Slot(name=name, floor_watts=700),))

    assert log.domain_config().version.watts == 15_500 - 1400


def test_a_slot_that_was_filled_meanwhile_is_not_removed():
    log = Log()
    log.say(founded())
    change_id = prepare(log, removed=("u40", "u41"))
    log.say(JoinCommand(domain_id=RACK, node_id=node_id(4), slot="u41", epoch=FIRST_EPOCH))
    commit(log, change_id)

    assert [slot.name for slot in log.domain_config().slots] == ["u01", "u02", "u03", "u41"]


@pytest.fixture
def rack(tmp_path, monkeypatch):
    machine = operators_machine(tmp_path, monkeypatch)
    with rack_agent(machine) as agent:
        found(machine, agent)
        domain = agent.answers["/v1/power"][1]["currencies"][0]
        domain["layout_support"] = {node_id(number).hex(): True for number in range(1, 5)}
        yield (lambda line: machine.power(*line.split(), "--yes")), agent, domain


def test_invalid_changes_sign_nothing(rack):
    run, agent, domain = rack
    for line, code, message in (
        ("slot add r01 pump --static 16kW", 1, "500 W missing"),
        ("slot add r01 U01 --floor 1kW", 1, "slot u01 exists"),
        ("slot add r01 pump", 2, "either --floor"),
        (f"slot add r01 {'x' * 41} --floor 1kW", 2, "1 to 40"),
        ("slot add r01 pump --static 1kW --timeout soon", 2, "--timeout"),
        ("slot set r01 u40 --floor 1kW", 2, "use --static"),
        ("slot remove r01 u02", 1, "cluster recover gpu-02"),
        ("slot remove r01 u99", 2, "has no slot"),
        ("margin set r01 60%", 2, "between 0 and 50"),
        ("margin set r01 5% --dry-run", 0, "14,500 W"),
        ("cancel r01", 1, "no pending change"),
        ("slot cancel r01", 1, "no pending change"),
    ):
        result = run(line)
        assert (result.exit_code, message in result.output) == (code, True), result.output
    del domain["layout_support"][node_id(3).hex()]
    assert "gpu-03 is alive, but is not reporting" in run("margin set r01 5%").output
    assert domain_config_of(agent).changed_layout is None


@pytest.mark.parametrize(("line", "margin_ppm"), [("margin set r01 5%", 50_000), ("cancel r01", 0)])
def test_a_timed_out_change_can_be_resumed_or_cancelled(rack, line, margin_ppm):
    run, agent, domain = rack
    assert run("margin set r01 5% --timeout 0s").exit_code == 1
    (change_id,) = domain_config_of(agent).layout.pending
    assert "another change is pending" in run("slot remove r01 u41").output
    domain["pending_changes"] = [{"id": change_id, "waiting_for": ["gpu-02"]}]
    assert "waiting for gpu-02" in run("margin set r01 5% --timeout 0s").output
    domain["pending_changes"][0]["waiting_for"] = []

    assert run(line).exit_code == 0
    assert (domain_config_of(agent).layout.margin_ppm, domain_config_of(agent).layout.pending) == (
        margin_ppm,
        {},
    )
