"""Tests the text with which the log of signed operator commands is shown to users."""

from dataclasses import replace

import pytest

from cluster.base.ids import OperatorId
from cluster.identity.operator_records import (
    OpaqueCommand,
    OperatorAdded,
    OperatorRecord,
    log_root,
    sign_record,
)
from cluster.power.ledger.commands import BudgetSet, JoinCommand, PowerCommand, RetireCommand
from cluster.power.units import FIRST_EPOCH
from esnode.federation.operator_text import record_line
from tests.support.builders.identities import NOW
from tests.support.builders.power_documents import RACK, Log, founded, node_id
from tests.support.builders.rosters import RosterBuilder


def test_a_new_operator_is_called_by_name() -> None:
    club = RosterBuilder()

    line = record_line(club.introduce_operator())

    assert line.startswith("record 1 by ")
    assert line.endswith(': registered the operator key "ada"')


def test_a_certificate_that_cannot_be_read_has_no_name() -> None:
    authority = RosterBuilder().lab.keys
    cluster_id = authority.authority.cluster_id
    record = OperatorRecord(
        cluster_id=cluster_id,
        sequence=1,
        previous=log_root(cluster_id),
        statement=OperatorAdded(certificate_der=b"junk"),
        signed_by=OperatorId(cluster_id),
        written_unix_seconds=NOW,
    )

    line = record_line(sign_record(record, authority.signer))

    assert line.endswith(": registered an operator key without a name")


@pytest.mark.parametrize(
    ("command", "said"),
    [
        pytest.param(
            founded(),
            "power budget of rack:r01 was created with 20,000 W and 5 slots",
            id="genesis",
        ),
        pytest.param(
            BudgetSet(domain_id=RACK, budget_watts=9000),
            "the budget of rack:r01 is 9,000 W",
            id="budget",
        ),
        pytest.param(
            BudgetSet(domain_id=RACK, budget_watts=9000, settles=(bytes(32),)),
            "the budget of rack:r01 is 9,000 W, which resolves a fork of the operator log",
            id="settling",
        ),
        pytest.param(
            JoinCommand(domain_id=RACK, node_id=node_id(4), slot="u41", epoch=FIRST_EPOCH),
            "node a4a4a4a4 was assigned to slot u41 of rack:r01",
            id="join",
        ),
        pytest.param(
            RetireCommand(
                domain_id=RACK,
                epoch=FIRST_EPOCH,
                rank=1,
                members=(node_id(1), node_id(2)),
                retired=(node_id(2),),
                evidence="outlet 2 is off",
            ),
            "a2a2a2a2 decommissioned from rack:r01 as powered off (outlet 2 is off)",
            id="retirement",
        ),
    ],
)
def test_power_commands_are_rendered_as_text(command: PowerCommand, said: str) -> None:
    assert record_line(Log().say(command)).endswith(f": {said}")


def test_node_is_shown_by_name_when_known() -> None:
    said = Log().say(JoinCommand(domain_id=RACK, node_id=node_id(4), slot="u41", epoch=FIRST_EPOCH))

    line = record_line(said, lambda _: "gpu-04")

    assert line.endswith(": node gpu-04 was assigned to slot u41 of rack:r01")


def test_malformed_power_command_is_shown_as_ignored() -> None:
    signed = Log().say(founded())
    broken = replace(signed.record, statement=OpaqueCommand(kind="power-budget", body=b"\x93"))

    assert "malformed power-budget, ignored" in record_line(replace(signed, record=broken))
