"""An operator can set aside a part of a rack's budget, called a slot, for a future node.

`power reconcile` gives each slot to one new node, even if two copies of it run on either side of a
network partition.
"""

import contextlib
import random
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.structs import replace
from cluster.power.ledger.claims import claim_slot, claimant_of
from cluster.power.ledger.commands import ChangeFinished, ChangePrepared, JoinCommand, Slot
from cluster.power.ledger.domain_config import read_domain_configs
from cluster.power.ledger.layout import change_text
from cluster.power.units import FIRST_EPOCH
from esnode.power.budgets.declared import DeclaredRack, read_declared_racks
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryDomain, InventorySlot
from esnode.power.budgets.layout_changes import check_room
from esnode.power.budgets.reserved_slots import next_slot_command, plan_first_budget
from tests.support.builders.power_documents import RACK, Log, founded, machine, node_id

DECLARED = DeclaredRack(rack="r01", budget_watts=20_000, nodes=4)
"""The operator's wanted state of a rack, which is to have four nodes.

The budget from `founded()` has three nodes, a fixed load, and an unused place named u41.
"""


def nodes(*numbers, **more):
    return [machine(number, **{"lowest_watts": 1000.0} | more) for number in numbers]


def report_of(config, unheard=()):
    slots = (InventorySlot(slot=one.name, node_id=one.node_id, state="") for one in config.slots)
    reporting = frozenset(node_id(number) for number in range(1, 10) if number not in unheard)
    return InventoryDomain(
        domain_id=RACK, epoch=FIRST_EPOCH, version=1, slots=tuple(slots), reporting_nodes=reporting
    )


def reconcile(machines, declared=DECLARED, *, unheard=(), silent=()):
    """Run `power reconcile`'s planner until it has no command left to sign.

    Return the rack, the signed commands, and the reason why the planner waits.
    """
    log, commands = Log(), []
    log.say(founded())
    for _ in range(20):
        config = log.domain_config()
        try:
            command = next_slot_command(
                declared,
                config,
                domain=report_of(config, unheard),
                waiting_for=dict.fromkeys(config.layout.pending, silent),
                machines=machines,
            )
        except PowerCommandError as error:
            return config, commands, "; ".join(error.lines)
        if command is None:
            return config, commands, ""
        log.say(command)
        commands.append(command)
    pytest.fail("the signer does not stop")


def floors(config):
    return {slot.name: slot.floor_watts for slot in config.slots}


def test_new_node_takes_the_reserved_slot_without_lowering_any_cap():
    config, commands, waiting = reconcile(nodes(1, 2, 3, 4))

    assert [type(one) for one in commands] == [ChangePrepared, JoinCommand, ChangeFinished]
    assert change_text(commands[0]) == f"claim slot u41 for node {node_id(4).short}"
    assert (config.placed, waiting) == ({"u41": node_id(4)}, "")
    assert len({version.watts for version in config.budgets}) == 1


def test_second_node_waits_when_one_slot_is_reserved():
    config, _, waiting = reconcile(nodes(1, 2, 3, 4, 5))

    assert not config.has_slot(node_id(5))
    assert waiting == "gpu-05 waits for a slot: all 4 are taken. Raise nodes"


@pytest.mark.parametrize(("count", "slots"), [(3, 3), (6, 6), (2, 3)])
def test_slots_follow_the_declared_count_but_no_node_loses_its_slot(count, slots):
    config, _, waiting = reconcile(nodes(1, 2, 3), replace(DECLARED, nodes=count))

    assert sum(not slot.is_static for slot in config.slots) == slots
    assert ("cluster recover" in waiting) == (count == 2)


def test_slots_beyond_the_budget_are_refused():
    _, commands, waiting = reconcile(nodes(1, 2, 3), replace(DECLARED, nodes=30))

    assert not commands
    assert "has no room" in waiting


def test_larger_node_gets_its_floor_before_its_slot():
    config, commands, _ = reconcile(nodes(1, 2, 3) + nodes(4, lowest_watts=1500.0))

    assert commands[0].slots == (Slot(name="u41", floor_watts=1500),)
    assert (floors(config)["u41"], config.placed) == (1500, {"u41": node_id(4)})


def test_static_loads_are_added_but_never_lowered():
    declared = replace(DECLARED, static_watts={"U40": 100, "pump": 300})

    config, _, _ = reconcile(nodes(1, 2, 3), declared)

    assert (floors(config)["u40"], floors(config)["pump"]) == (500, 300)


@pytest.mark.parametrize(
    ("machines", "unheard", "reason"),
    [
        (nodes(1, 2) + nodes(3, state="failed") + nodes(4, name="gpu-03"), (), "was reimaged"),
        (nodes(1, 2, 3) + nodes(4, name="gpu-03"), (), "was reimaged"),
        (nodes(1, 2, 4) + nodes(3, state="failed"), (), "gpu-03 is not reporting"),
        (nodes(1, 2, 3, 4), (2,), "gpu-02 is alive, but is not reporting"),
        (nodes(1, 2, 3, 4), (4,), "gpu-04 is alive, but is not reporting"),
        (nodes(1, 2, 3) + nodes(4, lowest_watts=None), (), "gpu-04 reports no power limits"),
    ],
)
def test_nothing_is_signed_for_a_node_that_must_wait(machines, unheard, reason):
    _, commands, waiting = reconcile(machines, unheard=unheard)

    assert not commands
    assert reason in waiting


def test_join_waits_for_every_acknowledgement():
    config, _, waiting = reconcile(nodes(1, 2, 3, 4), silent=["gpu-02"])

    assert not config.joined
    assert "waiting for gpu-02 to acknowledge" in waiting


def test_first_budget_reserves_the_missing_slots_at_the_largest_floor():
    declared = replace(DECLARED, static_watts={"switch": 400})

    genesis = plan_first_budget(declared, nodes(2) + nodes(1, lowest_watts=1201.0))

    assert [(slot.name, slot.floor_watts, slot.node_id) for slot in genesis.slots] == [
        ("u01", 1210, node_id(1)),
        ("u02", 1000, node_id(2)),
        ("u03", 1210, None),
        ("u04", 1210, None),
        ("switch", 400, None),
    ]


def race(seed, *, awaits_acknowledgements=True):
    """Let two copies of `power reconcile` try to give one free place in a budget to different
    nodes.

    Their commands and the acknowledgements arrive in random order. Returns every node that either
    copy has added in that place.
    """
    rng, log = random.Random(seed), Log()
    genesis = log.say(founded())
    seen = {number: [genesis] for number in range(1, 6)}
    received = {number: {} for number in seen}
    side = {1: 4, 2: 5, 3: rng.choice((4, 5)), 4: 4, 5: 5}
    partition = range(start := rng.randrange(-50, 100), start + rng.randrange(200))
    unsent = []

    def config_at(number):
        ordered = sorted(seen[number], key=lambda one: (one.record.sequence, one.hash))
        return read_domain_configs(ordered)[RACK], ordered[-1]

    def plan(signer):
        (config, head), holder = config_at(signer), rng.choice((signer - 3, 3))
        reported, _ = config_at(holder)
        acknowledged = received[holder] | {node_id(holder): reported.layout.pending}
        waiting_for = {
            change: [one.short for one in reported.waiting_for(change, acknowledged)]
            if awaits_acknowledgements
            else []
            for change in reported.layout.pending
        }
        with contextlib.suppress(PowerCommandError):
            command = next_slot_command(
                DECLARED,
                config,
                domain=report_of(reported),
                waiting_for=waiting_for,
                machines=nodes(1, 2, 3, signer),
            )
            unsent.extend([(signer, command, head)] if command else [])

    for step in range(300):
        action, source, target = rng.random(), rng.randint(1, 5), rng.randint(1, 5)
        is_linked = step not in partition or side[source] == side[target]
        if action < 0.1:
            plan(rng.choice((4, 5)))
        elif action < 0.2 and unsent:
            signer, command, head = unsent.pop(rng.randrange(len(unsent)))
            seen[signer].append(log.say(command, after=head))
        elif action < 0.6 and is_linked:
            seen[target] += [one for one in seen[source] if one not in seen[target]]
        elif is_linked:
            received[target][node_id(source)] = set(config_at(source)[0].layout.pending)
    return {join.node_id for join in log.domain_config().joined}


@pytest.mark.slow
def test_racing_signers_never_join_two_nodes_to_one_slot():
    outcomes = [race(seed) for seed in range(60)]

    assert {frozenset(one) for one in outcomes} == {
        frozenset(),  # both claims are pending, and a person must cancel them
        frozenset({node_id(4)}),
        frozenset({node_id(5)}),
    }


def test_race_finds_a_double_join_without_acknowledgements():
    assert any(len(race(seed, awaits_acknowledgements=False)) == 2 for seed in range(60))


@given(st.text(max_size=40))
def test_only_a_claim_has_a_claimant(name):
    claim = claim_slot(RACK, Slot(name="u01", floor_watts=1), node_id(4))

    assert claimant_of(claim) == node_id(4)
    assert claimant_of(replace(claim, removed=("u" + name,))) is None


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.sampled_from(["4kW", "", "x"]),
    lambda inner: st.dictionaries(st.sampled_from(["power", "peak", "nodes", "static", 1]), inner),
)


@given(st.dictionaries(st.sampled_from(["r01", "R01", "", 7]), VALUES))
def test_any_rack_file_is_parsed_or_refused(document):
    try:
        racks = read_declared_racks(document)
    except PowerCommandError as error:
        lines = error.lines
    else:
        lines = [rack.rack for rack in racks]
    assert lines


def test_rack_file_is_parsed():
    table = {"power": "20kW", "peak": 25_000, "nodes": 4, "static": {"switch": "400W"}}

    assert read_declared_racks({"R01": table}) == (
        replace(DECLARED, peak_watts=25_000, static_watts={"switch": 400}),
    )


def test_refusal_of_a_new_slot_names_the_slot_of_a_retired_node():
    config, _, _ = reconcile(nodes(1, 2, 3, 4))
    config = replace(config, retired=(SimpleNamespace(retired=(node_id(4),), epoch=FIRST_EPOCH),))
    change = ChangePrepared(domain_id=RACK, slots=(Slot(name="u50", floor_watts=19_000),))

    with pytest.raises(PowerCommandError, match="esnode power join NODE --slot u41"):
        check_room(config, change)
