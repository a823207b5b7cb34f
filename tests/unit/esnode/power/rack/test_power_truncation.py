"""If a node's power status is too large for one gossip datagram, the least important parts are
dropped.
"""

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.gossip.outbox import OPAQUE_BYTES_MAX
from cluster.power.ledger.messages import AccountUpdate, decode_message
from cluster.power.meter import MeterReport
from cluster.power.rows import AccountReport, Credit, PendingTransfer, PowerDemand
from cluster.power.units import FIRST_EPOCH, BudgetVersion, PowerDomainId
from cluster.status.model import FLAGS_MAX, GPUS_MAX, GpuDigest, NodeState
from cluster.status.wire import STATE_BYTES_MAX, decode_node_state, encode_node_state
from esnode.power.rack.truncation import fit_message, fit_state
from tests.support.builders.current_reports import meter_report

RACK = PowerDomainId("rack:" + "r" * 32)


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(16, "big"))


def crowded_row(lines: int) -> AccountReport:
    return AccountReport(
        node_id=node(1),
        stamp=2**60,
        epoch=FIRST_EPOCH,
        shares=10**9,
        version=BudgetVersion(sequence=9, watts=10**8),
        demand=PowerDemand(demand_watts=10**6, maximum_watts=10**6, gang="g" * 40),
        promises=tuple(
            PendingTransfer(to=node(at), sequence=2**40, shares=10**9) for at in range(2, lines + 2)
        ),
        credits=tuple(Credit(donor=node(at), sequence=2**40) for at in range(2, lines + 2)),
    )


def full_state() -> NodeState:
    gpu = GpuDigest(
        index=15,
        is_up=True,
        power_draw_watts=712.5,
        power_cap_watts=700.0,
        utilization_ratio=0.99,
        memory_used_ratio=0.99,
        temperature_celsius=85.0,
        is_throttled=True,
    )
    return NodeState(
        agent_version="0.0.0",
        power_draw_watts=10123.4,
        gpus=(gpu,) * GPUS_MAX,
        flags=("a_flag",) * (FLAGS_MAX // 3),
    )


def test_oversized_row_drops_promises_but_keeps_shares() -> None:
    data = fit_message(RACK, AccountUpdate(row=crowded_row(24)))

    assert data is not None
    assert len(data) <= OPAQUE_BYTES_MAX
    _, reported = decode_message(data)
    assert isinstance(reported, AccountUpdate)
    assert reported.row.shares == 10**9
    assert 6 <= len(reported.row.promises) < 24


def test_a_state_of_16_gpus_still_carries_the_account() -> None:
    dressed = fit_state(full_state(), ((RACK, crowded_row(24)),))

    data = encode_node_state(dressed)

    assert len(data) <= STATE_BYTES_MAX
    ((domain_id, row),) = decode_node_state(data).power_rows
    assert domain_id == RACK
    assert row.shares == 10**9


def test_full_state_keeps_the_racks_account_and_as_many_others_as_fit() -> None:
    rows = tuple((PowerDomainId(f"feed-{at}:" + "r" * 30), crowded_row(1)) for at in range(7))
    meters = tuple(meter_report(f"pdu-{name}", {"l1": 15.0}) for name in "abcdefgh")

    state = fit_state(replace(full_state(), meters=meters), (*rows, (RACK, crowded_row(1))))

    assert len(encode_node_state(state)) <= STATE_BYTES_MAX
    assert RACK in dict(state.power_rows)
    assert 5 <= len(state.power_rows) < 8


def test_currents_fit_beside_eight_accounts_and_never_displace_one() -> None:
    amperes = dict.fromkeys(("l1", "l2", "l3", *(f"bank{at}" for at in range(1, 7))), 15.0)
    meters = tuple(meter_report(f"pdu-{name}", amperes) for name in "ab")

    def sent(gang: str, meters: tuple[MeterReport, ...]) -> NodeState:
        row = replace(crowded_row(1), demand=PowerDemand(demand_watts=9000, gang=gang))
        rows = tuple((PowerDomainId(f"bank:r01.a.{at}"), row) for at in range(8))
        data = encode_node_state(fit_state(replace(full_state(), meters=meters), rows))
        assert len(data) <= STATE_BYTES_MAX
        return decode_node_state(data)

    usual = sent("g" * 8, meters)
    assert (len(usual.power_rows), usual.meters) == (8, meters)
    without_currents = tuple(replace(meter, currents=b"") for meter in meters)
    for length in range(41):
        gang = "g" * length
        assert len(sent(gang, meters).power_rows) == 8
        assert sent(gang, meters).power_rows == sent(gang, without_currents).power_rows


def test_a_row_that_cannot_be_read_leaves_the_rest_of_the_state() -> None:
    data = encode_node_state(fit_state(NodeState(agent_version="9"), ((RACK, crowded_row(1)),)))
    broken = data.replace(b"\xcf" + (2**60).to_bytes(8, "big"), b"\xd3" + b"\xff" * 8)

    state = decode_node_state(broken)

    assert broken != data
    assert state.agent_version == "9"
    assert state.power_rows == ()
