"""All nodes derive the same budget and the same members for a rack from the operators' commands.

That also holds if two commands were signed concurrently and conflict.
"""

from dataclasses import replace

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import (
    BudgetSet,
    ChangePrepared,
    JoinCommand,
    PowerCommand,
    RetireCommand,
    Slot,
    decode_power_command,
    encode_power_command,
)
from cluster.power.ledger.domain_config import read_domain_configs
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, Epoch, PowerDomainId
from tests.support.harness.power.stepped_ledgers import (
    DOMAIN_ID,
    A,
    B,
    C,
    D,
    OperatorsLog,
    budget,
    founded_log,
    genesis,
)


def test_shareable_watts_are_budget_minus_margin_and_floors() -> None:
    log = OperatorsLog()
    log.sign(replace(genesis(), margin_ppm=30_000))

    assert (log.domain_config.budget_watts, log.domain_config.version.watts) == (1300, 961)


def test_latest_budget_applies() -> None:
    log = founded_log()
    log.sign(budget(600))
    log.sign(budget(800))

    assert log.domain_config.version.watts == 800
    assert [one.watts for one in log.domain_config.budgets] == [1000, 600, 800, 800]


def test_forked_log_uses_the_lowest_budget_until_resolved() -> None:
    log = founded_log()
    [founding] = log.records
    high = log.sign(budget(900), after=founding)
    log.sign(budget(700), after=founding)
    assert log.domain_config.version.watts == 700
    assert any("forks" in line for line in log.domain_config.alarms)
    contested = log.domain_config.version

    log.sign(budget(850, settles=[log.records[-1]]), after=high)

    assert log.domain_config.version.watts == 850
    assert log.domain_config.version.replaces(contested)
    assert log.domain_config.alarms == ()


def test_a_void_record_between_two_budgets_makes_no_fork() -> None:
    log = founded_log()
    void = log.sign(budget(1))
    log.sign(budget(1500))
    founding, _, later = log.records

    config = read_domain_configs([founding, later], [void])[DOMAIN_ID]

    assert config.version.watts == 1500
    assert config.alarms == ()


def test_of_two_budgets_under_one_number_the_lower_replaces_the_higher() -> None:
    log = founded_log()
    [founding] = log.records
    log.sign(budget(900), after=founding)
    alone = log.domain_config.version
    log.sign(budget(700), after=founding)

    assert log.domain_config.version.replaces(alone)
    assert not alone.replaces(log.domain_config.version)


def test_second_genesis_is_ignored_with_alarm() -> None:
    log = founded_log()
    log.sign(genesis({D: SHARES_TOTAL}))

    assert log.domain_config.members_of(FIRST_EPOCH) == (A, B, C)
    assert log.domain_config.alarms == ("operator record 2: the budget already exists",)


def test_joining_node_is_member_of_the_epoch_in_its_record() -> None:
    log = founded_log()
    log.sign(JoinCommand(domain_id=DOMAIN_ID, node_id=D, slot="u2", epoch=FIRST_EPOCH))

    assert log.domain_config.members_of(FIRST_EPOCH) == (A, B, C, D)
    assert log.domain_config.members_of(Epoch(2, 0)) == ()


@pytest.mark.parametrize(
    ("slot", "is_closed", "words"),
    [
        pytest.param("u9", False, "no slot u9", id="no such slot"),
        pytest.param("u2", True, "its epoch was closed", id="after the retirement"),
    ],
)
def test_invalid_join_is_ignored_with_alarm(slot: str, is_closed: bool, words: str) -> None:
    log = founded_log()
    if is_closed:
        log.sign(_retired((C,)))
    log.sign(JoinCommand(domain_id=DOMAIN_ID, node_id=D, slot=slot, epoch=FIRST_EPOCH))

    assert D not in log.domain_config.members_of(FIRST_EPOCH)
    assert words in log.domain_config.alarms[0]


def _retired(out: tuple[NodeId, ...], **rest: object) -> RetireCommand:
    record = RetireCommand(
        domain_id=DOMAIN_ID, epoch=FIRST_EPOCH, rank=0, members=(A, B, C), retired=out
    )
    return replace(record, **rest)  # type: ignore[arg-type]  # a table's fields


def test_signers_are_the_members_after_a_retirement() -> None:
    log = founded_log()
    log.sign(_retired((C,), added=((D, "u2"),)))

    assert log.domain_config.members_of(Epoch(2, 0)) == (A, B, D)
    assert [slot.node_id for slot in log.domain_config.slots] == [A, B, D]


_SLOTS = genesis().slots


@pytest.mark.parametrize(
    ("command", "words"),
    [
        pytest.param(
            replace(genesis(), shares=((A, 1),)), "shares add up to 1", id="too few shares"
        ),
        pytest.param(replace(genesis(), budget_watts=299), "floors add up", id="floors above it"),
        pytest.param(replace(genesis(), margin_ppm=500_001), "margin", id="half is nobody's"),
        pytest.param(
            replace(genesis(), slots=(*_SLOTS, _SLOTS[0])), "named twice", id="a slot twice"
        ),
        pytest.param(
            replace(genesis(), shares=((D, SHARES_TOTAL),)), "nodes with no slot", id="no slot"
        ),
        pytest.param(
            replace(
                genesis(),
                slots=(*_SLOTS[:2], replace(_SLOTS[2], is_static=True)),
            ),
            "nodes with no slot",
            id="shares for a static load",
        ),
        pytest.param(
            replace(genesis(), slots=(Slot(name="u7", floor_watts=-1), *_SLOTS)),
            "the floor of slot u7",
            id="a floor below nothing",
        ),
        pytest.param(
            BudgetSet(domain_id=DOMAIN_ID, budget_watts=-5),
            "the budget is -5 W",
            id="below nothing",
        ),
        pytest.param(_retired((A, B, C)), "at least one member must remain", id="all retire"),
        pytest.param(_retired((D,)), "is not a member", id="a stranger retires"),
        pytest.param(_retired((C,), members=(A, A, C)), "named twice", id="a member twice"),
    ],
)
def test_inconsistent_power_command_is_rejected(command: PowerCommand, words: str) -> None:
    with pytest.raises(Malformed, match=words):
        encode_power_command(command)


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(genesis(), id="genesis"),
        pytest.param(budget(600), id="budget"),
        pytest.param(
            JoinCommand(domain_id=DOMAIN_ID, node_id=D, slot="u2", epoch=Epoch(3, 1)), id="join"
        ),
        pytest.param(
            _retired((C,), added=((D, "u2"),), evidence="outlet 7 is off", rank=2), id="retire"
        ),
    ],
)
def test_power_command_round_trips(command: PowerCommand) -> None:
    assert decode_power_command(*encode_power_command(command)) == command


def test_unreadable_records_are_skipped() -> None:
    log = founded_log()
    damaged = log.sign(budget(600))
    statement = replace(damaged.record.statement, body=b"\x93\x01\x02\x03")  # type: ignore[arg-type]  # an `Other`
    log.records[-1] = replace(damaged, record=replace(damaged.record, statement=statement))

    assert read_domain_configs(log.records)[DOMAIN_ID].version.watts == 1000


@pytest.mark.parametrize(
    ("domain_id", "is_leaving", "is_released"),
    [("row:a", True, True), ("row:a", False, False), (DOMAIN_ID, True, False)],
)
def test_node_is_released_only_if_its_slot_above_racks_is_being_removed(
    domain_id: PowerDomainId, is_leaving: bool, is_released: bool
) -> None:
    log, first = OperatorsLog(), replace(genesis(), domain_id=domain_id)
    slot = next(one.name for one in first.slots if one.node_id == C)
    log.sign(first)
    if is_leaving:
        log.sign(ChangePrepared(domain_id=domain_id, removed=(slot,)))
    log.sign(
        RetireCommand(
            domain_id=domain_id, epoch=FIRST_EPOCH, rank=0, members=(A, B, C), retired=(C,)
        )
    )
    left = read_domain_configs(log.records)[domain_id]
    log.sign(JoinCommand(domain_id=domain_id, node_id=C, slot=slot, epoch=Epoch(2, 0)))
    joined = read_domain_configs(log.records)[domain_id]

    assert (left.holders, C in left.released) == ((A, B), is_released)
    assert (C in joined.holders, joined.released) == (is_released, frozenset())
