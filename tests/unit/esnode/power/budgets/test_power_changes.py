"""Tests the commands that change a budget, add a node to it, or remove a node.

The tests cover their previews, what they sign, and their errors.
"""

from dataclasses import replace
from typing import Any

import pytest

from cluster.power.ledger.commands import (
    BudgetSet,
    ChangePrepared,
    JoinCommand,
    RetireCommand,
    Slot,
    encode_power_command,
)
from cluster.power.units import FIRST_EPOCH, Epoch, PowerDomainId
from esnode.power.budgets.budgets import find_domain_config, lowest_budget_watts, plan_budget
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode, InventorySlot
from esnode.power.budgets.memberships import RetirePlan, SlotAssignment, plan_join, plan_retire
from tests.support.builders.power_documents import (
    RACK,
    Log,
    domain_config_of,
    founded,
    machine,
    node_id,
)

MACHINES = (machine(1), machine(2), machine(3), machine(4))
SWITCH_AND_EMPTY = 1500


def slot(number: int, **more: Any) -> InventorySlot:
    known: dict[str, Any] = {
        "slot": f"u{number:02}",
        "node_id": node_id(number),
        "state": "enforcing",
        "floor_watts": 1000,
        "share_watts": 6166,
        "minimum_watts": 2000,
        "priority": 1,
        "version": 1,
        "epoch": FIRST_EPOCH,
        "age_seconds": 0.4,
    }
    return InventorySlot(**(known | more))


def known(*slots: InventorySlot, epoch: Epoch | None = FIRST_EPOCH) -> InventoryDomain:
    return InventoryDomain(
        domain_id=RACK, epoch=epoch, version=1, slots=slots or (slot(1), slot(2), slot(3))
    )


# -- budgets --------------------------------------------------------------------------------------


def test_a_budget_shows_each_cap_before_and_after() -> None:
    plan = plan_budget(
        domain_config_of(founded()), 12_500, domain=known(), machines=MACHINES, settles=()
    )

    assert plan.command == BudgetSet(domain_id=RACK, budget_watts=12_500)
    assert (plan.old_shared_watts, plan.new_shared_watts) == (15_500, 8_000)
    assert [(one.before_watts, one.after_watts) for one in plan.changes] == [(6166, 3666)] * 3
    assert plan.parked == ()


def test_the_lowest_budget_pays_for_all_floors_and_the_margin() -> None:
    config = domain_config_of(founded(margin_ppm=30_000))
    lowest = lowest_budget_watts(config)

    assert lowest == 4640  # 4500 / 0.97
    plan_budget(config, lowest, domain=known(), machines=MACHINES, settles=())
    with pytest.raises(PowerCommandError, match=r"4,639 W is too low.*the minimum is 4,640 W"):
        plan_budget(config, lowest - 1, domain=known(), machines=MACHINES, settles=())


def test_a_minimum_that_a_pending_change_raises_says_how_to_drop_the_change() -> None:
    config = domain_config_of(founded(margin_ppm=30_000))
    added = ChangePrepared(domain_id=config.domain_id, slots=(Slot(name="u09", floor_watts=500),))
    config = replace(config, changed_layout=replace(config.layout, pending={"a": added}))

    with pytest.raises(PowerCommandError, match="pending change; `esnode power slot cancel r01`"):
        plan_budget(config, 4640, domain=known(), machines=MACHINES, settles=())


def test_budget_plan_parks_the_lowest_priority_first() -> None:
    slots = (slot(1, priority=0), slot(2, priority=2), slot(3))

    plan = plan_budget(
        domain_config_of(founded()), 6500, domain=known(*slots), machines=MACHINES, settles=()
    )

    assert plan.new_shared_watts == 2000  # each of the three nodes needs 1,000 W above its floor
    assert plan.parked == ("u02",)


def test_unknown_allocation_is_noted_not_treated_as_zero() -> None:
    slots = (slot(1), slot(2, share_watts=None, minimum_watts=None), slot(3))

    plan = plan_budget(
        domain_config_of(founded()), 12_500, domain=known(*slots), machines=MACHINES, settles=()
    )

    assert plan.changes[1].after_watts is None
    assert any("current allocation unknown for u02" in note for note in plan.notes)


def test_budget_plan_names_a_floor_that_is_below_the_nodes_lowest_cap() -> None:
    machines = (machine(1, lowest_watts=900), machine(2, lowest_watts=1750), machine(3))

    plan = plan_budget(
        domain_config_of(founded()), 9000, domain=known(), machines=machines, settles=()
    )

    (note,) = (note for note in plan.notes if "cannot be capped" in note)
    assert note.startswith("gpu-02")
    assert "`esnode power slot set r01 u02 --floor 1750W`" in note


def test_refusal_gives_the_minimum_for_nodes_that_need_more_than_their_floors():
    config = domain_config_of(founded())
    needed = config.slots[1].floor_watts + 970
    machines = (machine(1, lowest_watts=900), machine(2, lowest_watts=needed), machine(3))

    with pytest.raises(PowerCommandError, match=r"nodes need 970 W more.*minimum is 5,470 W"):
        plan_budget(config, 4000, domain=known(), machines=machines, settles=())


def test_budget_cut_plan_lists_silent_nodes() -> None:
    machines = (machine(1), machine(2, state="failed"), machine(3))

    cut = plan_budget(
        domain_config_of(founded()), 9000, domain=known(), machines=machines, settles=()
    )
    rise = plan_budget(
        domain_config_of(founded()), 29_000, domain=known(), machines=machines, settles=()
    )

    assert any(note.startswith("gpu-02: not reporting") for note in cut.notes)
    assert not any("silent" in note for note in rise.notes)


def test_budget_command_resolves_a_fork_by_naming_other_heads() -> None:
    log = Log()
    genesis = log.say(founded())
    high = log.say(BudgetSet(domain_id=RACK, budget_watts=19_000), after=genesis)
    low = log.say(BudgetSet(domain_id=RACK, budget_watts=11_000), after=genesis)
    forked = log.domain_config()

    plan = plan_budget(forked, 15_000, domain=known(), machines=MACHINES, settles=(low.hash,))
    log.say(plan.command, after=high)

    assert (forked.budget_watts, forked.version.is_unanimous) == (11_000, False)
    assert any("resolves the conflict" in note for note in plan.notes)
    assert (log.domain_config().budget_watts, log.domain_config().version.is_unanimous) == (
        15_000,
        True,
    )


@pytest.mark.parametrize(
    ("text", "says"),
    [
        pytest.param("r07", "unknown rack r07; known racks: r01", id="unknown"),
        pytest.param("r01", "rack:r01 has no budget yet", id="not-founded"),
        pytest.param("feed-a:r01", "feed-a:r01 has no budget yet", id="other-currency"),
        pytest.param(
            "feed-a:r01", "^(?!.*budget set).*power create --file", id="advice-for-a-feed"
        ),
        pytest.param("row:a", 'domain = "row:a"', id="row"),
    ],
)
def test_rack_without_budget_gives_an_error(text: str, says: str) -> None:
    with pytest.raises(PowerCommandError, match=says):
        find_domain_config(text, {}, ("r01",))


def test_power_domain_is_found_by_rack_or_domain_name() -> None:
    config = domain_config_of(founded())
    configs = {RACK: config}

    assert find_domain_config("r01", configs, ("r01",)) is config
    assert find_domain_config("rack:r01", configs, ("r01",)) is config


# -- joining --------------------------------------------------------------------------------------


def join(
    config_commands: tuple[Any, ...], machine: InventoryNode, slot_name: str, **more: Any
) -> JoinCommand:
    return plan_join(
        domain_config_of(*config_commands),
        SlotAssignment(machine=machine, slot=slot_name),
        domain=more.get("domain", known()),
        machines=MACHINES,
    )


def test_a_node_joins_an_empty_slot_in_the_present_epoch() -> None:
    command = join((founded(),), machine(4), "u41")

    assert command == JoinCommand(domain_id=RACK, node_id=node_id(4), slot="u41", epoch=FIRST_EPOCH)
    assert node_id(4) in domain_config_of(founded(), command).members_of(FIRST_EPOCH)


OPEN = RetireCommand(
    domain_id=RACK, epoch=FIRST_EPOCH, rank=0, members=(node_id(1), node_id(2), node_id(3)),
    retired=(node_id(3),),
)  # fmt: skip


@pytest.mark.parametrize(
    ("commands", "who", "where", "says"),
    [
        pytest.param((founded(),), machine(2), "u41", "gpu-02 is already a member", id="member"),
        pytest.param(
            (founded(),), machine(4), "u77", "has no slot u77; free slots: u41", id="no-slot"
        ),
        pytest.param((founded(),), machine(4), "u40", "u40 is a static load", id="static"),
        pytest.param(
            (founded(),),
            machine(4),
            "u02",
            "slot u02 is occupied by gpu-02; that node is running",
            id="taken",
        ),
        pytest.param(
            (founded(),), machine(4, rack="r02"), "u41", "gpu-04 is in rack r02", id="rack"
        ),
        pytest.param(
            (founded(),), machine(4, state="failed"), "u41", "gpu-04 is not reporting", id="silent"
        ),
        pytest.param(
            (founded(), OPEN), machine(4), "u41", "retirement is in progress", id="closing"
        ),
        pytest.param(
            (founded(), OPEN), machine(3), "u41", "is already a member of rack:r01", id="leaving"
        ),
    ],
)
def test_a_join_that_would_be_ignored_is_refused(
    commands: tuple[Any, ...], who: InventoryNode, where: str, says: str
) -> None:
    with pytest.raises(PowerCommandError, match=says):
        join(commands, who, where)


def test_retired_identity_cannot_rejoin() -> None:
    second = Epoch(2, 0)
    reported = known(slot(1, epoch=second), slot(2, epoch=second), epoch=second)

    with pytest.raises(PowerCommandError, match="gpu-03 was retired under this identity"):
        join((founded(), OPEN), machine(3), "u03", domain=reported)


# -- retiring -------------------------------------------------------------------------------------

OFF = machine(3, state="failed", last_contact_seconds=400.0)
HERE = (machine(1), machine(2), OFF, machine(4))


def retire(*commands: Any, who: InventoryNode = OFF, **more: Any) -> RetirePlan:
    options: dict[str, Any] = {
        "evidence": "outlet 3 is switched off",
        "newcomer": None,
        "domain": known(slot(1), slot(2), slot(3, age_seconds=400.0, state="silent")),
        "machines": HERE,
        "is_insisting": False,
    }
    return plan_retire(domain_config_of(*(commands or (founded(),))), who, **(options | more))


def test_powered_off_node_can_be_retired() -> None:
    plan = retire()

    assert plan.command == RetireCommand(
        domain_id=RACK,
        epoch=FIRST_EPOCH,
        rank=0,
        members=(node_id(1), node_id(2), node_id(3)),
        retired=(node_id(3),),
        evidence="outlet 3 is switched off",
    )
    assert (plan.retired, plan.signers, plan.absent) == (("gpu-03",), ("gpu-01", "gpu-02"), ())
    encode_power_command(plan.command)


def test_replacement_node_takes_the_slot_and_signs() -> None:
    plan = retire(newcomer=SlotAssignment(machine=machine(4), slot="u03"))

    assert plan.command.added == ((node_id(4), "u03"),)
    assert plan.signers == ("gpu-01", "gpu-02", "gpu-04")
    assert domain_config_of(founded(), plan.command).slots[2].node_id == node_id(4)


def test_second_failure_creates_a_superset_retirement_of_next_rank() -> None:
    second = machine(2, state="failed", last_contact_seconds=90.0)
    machines = (machine(1), second, OFF, machine(4))
    first = retire(newcomer=SlotAssignment(machine=machine(4), slot="u03")).command

    plan = retire(founded(), first, who=second, machines=machines)

    assert plan.command.rank == 1
    assert plan.command.retired == (node_id(3), node_id(2))
    assert plan.command.added == ((node_id(4), "u03"),)
    assert plan.signers == ("gpu-01", "gpu-04")
    assert any("pending retirement of rank 0" in note for note in plan.notes)


def test_new_member_failing_before_epoch_end_is_dropped_from_next_rank() -> None:
    dead = machine(4, state="failed", last_contact_seconds=90.0)
    first = retire(newcomer=SlotAssignment(machine=machine(4), slot="u03")).command

    plan = retire(founded(), first, who=dead, machines=(machine(1), machine(2), OFF, dead))

    assert (plan.command.rank, plan.command.retired, plan.command.added) == (1, (node_id(3),), ())


@pytest.mark.parametrize(
    ("who", "says"),
    [
        pytest.param(
            machine(3), "gpu-03 is alive, last seen 0 s ago: it may still draw", id="alive"
        ),
        pytest.param(machine(3, state="suspect"), "gpu-03 is suspect", id="suspect"),
        pytest.param(machine(9, state="failed"), "gpu-09 is not a member", id="stranger"),
        pytest.param(machine(1), "gpu-01 is alive: it may still draw", id="the-asked-one"),
    ],
)
def test_node_that_may_draw_power_cannot_be_force_retired(who: InventoryNode, says: str) -> None:
    with pytest.raises(PowerCommandError, match=says):
        retire(who=who, is_insisting=True)


def test_absent_signers_block_retirement_unless_forced() -> None:
    machines = (machine(1), machine(2, state="failed", last_contact_seconds=75.0), OFF)
    reported = known(slot(1), slot(2, age_seconds=75.0), slot(3, age_seconds=400.0))

    with pytest.raises(PowerCommandError, match=r"within 60 s: gpu-02 \(75 s ago\)"):
        retire(machines=machines, domain=reported)
    plan = retire(machines=machines, domain=reported, is_insisting=True)
    assert plan.absent == ("gpu-02 (75 s ago)",)


def test_never_seen_signer_is_reported_as_never_seen() -> None:
    reported = known(slot(1), slot(2, age_seconds=None), slot(3))

    with pytest.raises(PowerCommandError, match=f"{node_id(2).short} .never seen."):
        retire(machines=(machine(1), OFF), domain=reported)


@pytest.mark.parametrize(
    ("message", "commands", "says"),
    [
        pytest.param(
            known(slot(1), slot(2, epoch=Epoch(2, 0)), slot(3)), (founded(),),
            "local agent is in version 1.0, and u02 is in version 2.0", id="a-mate-is-ahead",
        ),
        pytest.param(
            known(), (founded(), OPEN, replace(OPEN, epoch=Epoch(2, 0))),
            "an operator already ended version 2.0", id="the-log-is-ahead",
        ),
        pytest.param(known(epoch=None), (founded(),), "does not know its ledger", id="no-member"),
    ],
)  # fmt: skip
def test_nothing_is_signed_while_epochs_differ(
    message: InventoryDomain, commands: tuple[Any, ...], says: str
) -> None:
    with pytest.raises(PowerCommandError, match=says):
        retire(*commands, domain=message)


def test_a_silent_member_that_stayed_in_the_old_epoch_can_be_retired_in_the_new_one() -> None:
    second = Epoch(2, 0)
    silent = machine(2, state="failed", last_contact_seconds=400.0)
    reported = known(slot(1, epoch=second), slot(2, age_seconds=400.0), slot(3), epoch=second)

    plan = retire(founded(), OPEN, who=silent, domain=reported, machines=(machine(1), silent, OFF))

    assert (plan.command.epoch, plan.command.members) == (second, (node_id(1), node_id(2)))
    assert plan.signers == ("gpu-01",)


def test_the_same_machine_is_not_retired_twice() -> None:
    with pytest.raises(PowerCommandError, match=r"gpu-03 .* is already retired"):
        retire(founded(), OPEN)


def test_last_member_cannot_be_retired() -> None:
    alone = founded(1)
    off = machine(1, state="failed", is_queried=False)

    with pytest.raises(PowerCommandError, match="at least one member must remain"):
        retire(alone, who=off, domain=known(slot(1)), is_insisting=True)


def test_retirement_evidence_must_be_one_line() -> None:
    with pytest.raises(PowerCommandError, match="--evidence must be one line"):
        retire(evidence="two\nlines")


def test_multi_rack_domain_accepts_nodes_of_each_rack() -> None:
    row = PowerDomainId("row:3")
    config = domain_config_of(founded())
    of_row = replace(config, genesis=replace(config.genesis, domain_id=row))

    command = plan_join(
        of_row,
        SlotAssignment(machine=machine(4, rack="r02"), slot="u41"),
        domain=replace(known(), domain_id=row),
        machines=MACHINES,
    )

    assert command.domain_id == row
