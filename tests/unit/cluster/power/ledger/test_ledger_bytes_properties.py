"""Tests the encoding of a node's stored power accounting, and of its messages about transfers of
watts.

Valid values round-trip, and any other bytes either decode or are rejected.
"""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import KINDS, decode_power_command
from cluster.power.ledger.messages import (
    AccountUpdate,
    Grant,
    Message,
    OverloadReport,
    Receipt,
    decode_message,
    encode_message,
)
from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    Credited,
    Debited,
    Froze,
    Frozen,
    LedgerEntry,
    LedgerSnapshot,
    LedgerState,
    MemberAdded,
    Opened,
    OutboxTransfer,
    Quarantined,
    Settled,
    Started,
    Switched,
)
from cluster.power.ledger.state_wire import decode_entry, encode_entry
from cluster.power.rows import AccountReport, Credit, PendingTransfer, PowerDemand
from cluster.power.units import SHARES_TOTAL, BudgetVersion, Epoch, PowerDomainId

IDS = st.binary(min_size=16, max_size=16).map(NodeId)
NUMBERS = st.integers(0, 2**40)
SHARES = st.integers(0, SHARES_TOTAL)
EPOCHS = st.builds(Epoch, st.integers(1, 99), st.integers(0, 9))
VERSIONS = st.builds(BudgetVersion, sequence=NUMBERS, watts=st.integers(0, 10**7))
NUMBERS_OF = st.dictionaries(IDS, NUMBERS, max_size=4)
MEMBERS = st.lists(IDS, unique=True, max_size=5).map(tuple)
WANTS = st.builds(
    PowerDemand,
    demand_watts=NUMBERS,
    minimum_watts=NUMBERS,
    maximum_watts=NUMBERS,
    priority=st.integers(0, 3),
    gain_ratio=st.integers(0, 3000).map(lambda parts: parts / 1000),
    gang=st.text("abc", max_size=5),
)
ROWS = st.builds(
    AccountReport,
    node_id=IDS,
    stamp=NUMBERS,
    epoch=EPOCHS,
    shares=SHARES,
    version=VERSIONS,
    demand=WANTS,
    is_refusing=st.booleans(),
    is_frozen=st.booleans(),
    promises=st.lists(
        st.builds(PendingTransfer, to=IDS, sequence=NUMBERS, shares=SHARES), max_size=3
    ).map(tuple),
    credits=st.lists(st.builds(Credit, donor=IDS, sequence=NUMBERS), max_size=3).map(tuple),
)
MESSAGES = st.one_of(
    st.builds(AccountUpdate, row=ROWS, is_urgent=st.booleans()),
    st.builds(Grant, epoch=EPOCHS, sequence=NUMBERS, shares=SHARES, row=ROWS),
    st.builds(Receipt, epoch=EPOCHS, sequence=NUMBERS, row=ROWS),
    st.builds(OverloadReport, stamp=NUMBERS, cut_ppm=NUMBERS),
)
FROZEN = st.builds(Frozen, rank=st.integers(0, 9), digest=st.binary(min_size=16, max_size=16))
LEDGER_STATES = st.builds(
    LedgerState,
    node_id=IDS,
    domain_id=st.just(PowerDomainId("rack:r01")),
    incarnation=NUMBERS,
    epoch=st.none() | EPOCHS,
    members=MEMBERS,
    own_shares=SHARES,
    version=VERSIONS,
    complied=VERSIONS,
    outbox=st.dictionaries(
        IDS, st.builds(OutboxTransfer, sequence=NUMBERS, shares=SHARES), max_size=3
    ),
    out_sequences=NUMBERS_OF,
    last_in=NUMBERS_OF,
    frozen=st.none() | FROZEN,
    last_statement=st.none() | st.binary(max_size=40),
    quarantine=st.text("abc ", max_size=9),
)
ENTRIES = st.one_of(
    st.builds(Started, incarnation=NUMBERS),
    st.builds(Opened, epoch=EPOCHS, members=MEMBERS, own_shares=SHARES, version=VERSIONS),
    st.builds(Debited, to=IDS, sequence=NUMBERS, shares=SHARES),
    st.builds(Credited, donor=IDS, sequence=NUMBERS, shares=SHARES),
    st.builds(Settled, to=IDS, sequence=NUMBERS),
    st.builds(BudgetTaken, version=VERSIONS),
    st.builds(Complied, version=VERSIONS),
    st.builds(MemberAdded, node_id=IDS),
    st.builds(Froze, frozen=FROZEN),
    st.builds(
        Switched, epoch=EPOCHS, members=MEMBERS, own_shares=SHARES, statement=st.binary(max_size=9)
    ),
    st.builds(Quarantined, reason=st.text("abc", max_size=9)),
    st.builds(LedgerSnapshot, state=LEDGER_STATES),
)
_LEAVES = st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text(max_size=9)
_FLAT = _LEAVES | st.binary(max_size=20) | st.lists(_LEAVES | st.binary(), max_size=4).map(tuple)
VALUES = _FLAT | st.lists(_FLAT, max_size=14).map(tuple)
"""Values that are nested no deeper than esnode's own documents."""
WORDS = st.sampled_from(
    ["row", "grant", "receipt", "stated", "excess", "opened", "debited", "summed", "switched"]
)


@given(ENTRIES)
def test_ledger_entry_round_trips(entry: LedgerEntry) -> None:
    assert decode_entry(encode_entry(entry)) == entry


@given(MESSAGES)
def test_ledger_message_round_trips(message: Message) -> None:
    domain_id = PowerDomainId("rack:r01")

    assert decode_message(encode_message(domain_id, message)) == (domain_id, message)


@given(st.binary(max_size=200) | st.lists(VALUES, max_size=12).map(encode_document))
def test_arbitrary_bytes_decode_or_give_one_line_error(data: bytes) -> None:
    for read in (decode_entry, decode_message, *(_command_of(kind) for kind in KINDS)):
        _read_or_refused(read, data)


@given(WORDS, st.lists(VALUES, max_size=8))
def test_near_valid_documents_decode_or_are_rejected(word: str, values: list[object]) -> None:
    for data in (
        encode_document((1, word, *values)),  # type: ignore[arg-type]  # any values
        encode_document((1, "rack:r01", word, *values)),  # type: ignore[arg-type]  # any values
    ):
        for read in (decode_entry, decode_message):
            _read_or_refused(read, data)


def _command_of(kind: str) -> Callable[[bytes], object]:
    return lambda data: decode_power_command(kind, data)


def _read_or_refused(read: Callable[[bytes], object], data: bytes) -> None:
    line = ""
    try:
        read(data)
    except Malformed as error:
        line = str(error)
    assert "\n" not in line
