"""Tests how a rack's breaker, phases and PDU banks are read from the site file and stored.

Also tests the warnings about them.
"""

import cmath
import json
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import NAME_CHARACTERS_MAX, Slot
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import rack_of_slot
from esnode.base.inputs.errors import BadDocument
from esnode.power.budgets.breakers import read_breaker
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.file import parse_site
from esnode.power.site.names import resolve_name
from esnode.power.wiring.conditions import WiredNode, WiringFacts, wiring_conditions
from esnode.power.wiring.domains import current_domain_id, slot_name_of
from esnode.power.wiring.electrical import circuit_rating
from esnode.power.wiring.export import wiring_keys
from esnode.power.wiring.ids import rack_tag, rack_tag_in
from esnode.power.wiring.model import Circuit, CircuitKind, Wiring
from esnode.power.wiring.ratings import phase_rating, resolve_budget
from esnode.power.wiring.record import decode_wiring, encode_wiring
from esnode.power.wiring.signed import SignedWiring

BREAKER = "breaker = { amps = 20, volts = 400, phases = 3 }"


def rack_of(*lines):
    return parse_site("\n".join(["[racks.r01]", *lines]), "site.toml")["rack:r01"]


def wiring_of(*lines):
    return rack_of(*lines).wiring.over(Wiring())[0]


def budgets_of(wiring, **options):
    return {
        circuit.label: resolve_budget(circuit.allowance, circuit_rating(wiring, circuit), **options)
        for circuit in wiring.circuits
    }


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([BREAKER], (11_084, 13_856)),
        ([BREAKER, 'budget = "10 kW"'], (10_000, 13_856)),
        ([BREAKER, 'peak = "none"'], (11_084, None)),
        ([BREAKER, 'peak = "Breaker"'], (11_084, 13_856)),
        ([BREAKER, 'peak = "12 kW"'], (11_084, 12_000)),
        (['budget = "10 kW"', 'peak = "none"'], (10_000, None)),
        (['breaker = { amps = "32 A", volts = "230V", phases = 1 }'], (5888, 7360)),
        (['breaker = { Amps = 16, volts = "230LN", phases = "3" }'], (8832, 11_040)),
        (["breaker = { amps = 10, volts = 200, phases = 1, breaker_factor = 1 }"], (2000, None)),
        (['breaker = { amps = 10, volts = 200, phases = 1, power-factor = "90%" }'], (1440, 1800)),
    ],
)
def test_breaker_gives_the_default_budget_and_peak(lines, expected):
    rack = rack_of(*lines)

    assert (rack.budget_watts, rack.peak_watts) == expected


def test_breaker_of_a_row_gives_its_budget_and_peak():
    text = f'[racks.r01]\nbudget = 4000\n[domains.row-a]\ncontains = ["r01"]\n{BREAKER}'

    row = parse_site(text, "site.toml")["row:a"]

    assert (row.budget_watts, row.peak_watts) == (11_084, 13_856)


def test_phases_get_a_third_of_the_breaker_and_banks_their_own_rating():
    wiring = wiring_of(
        BREAKER,
        'phases = { L1 = "n[1-2]", b = ["N3"], Z-N = { nodes = [], budget = "3 kW" } }',
        'banks.B1 = { nodes = "n1, n2", breaker = { amps = 16, volts = 230, phases = 1 } }',
        'banks.b2 = { nodes = "n3", budget = "2 kW" }',
    )

    assert budgets_of(wiring) == {
        "phase L1": (3694, 4618),
        "phase L2": (3694, 4618),
        "phase L3": (3000, 4618),
        "bank b1": (2944, 3680),
        "bank b2": (2000, None),
    }
    assert {peak for _, peak in budgets_of(wiring, is_strict=True).values()} == {None}
    assert [circuit.loads for circuit in wiring.circuits[:3]] == [("n1", "n2"), ("n3",), ()]


@given(st.lists(st.floats(0, 1), min_size=3, max_size=3))
def test_line_to_line_loads_within_their_ratings_overload_no_line(ratios):
    breaker = read_breaker("60", "208", 3)
    currents = [
        cmath.rect(ratio * phase_rating(breaker).full_watts / 208, math.radians(-120 * number))
        for number, ratio in enumerate(ratios)
    ]

    assert all(abs(currents[line] - currents[line - 1]) <= 60 for line in range(3))


def test_load_counts_on_the_circuits_that_list_it_or_else_on_all_of_a_group():
    wiring = wiring_of(
        BREAKER,
        'phases.a = { L1 = "n1", L2 = "n1, n2", L3 = "n3" }',
        'phases.b = { L1 = "n2", L2 = "n3" }',
    )

    def counting(name):
        return [f"{one.feed}.{one.name}" for one in wiring.circuits_counting([name])]

    assert counting("n2") == ["a.l2", "b.l1"]
    assert counting("n1") == ["a.l1", "a.l2", "b.l1", "b.l2"]
    assert len(counting("n9")) == 5


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ([BREAKER, 'budget = "12 kW"'], "above the breaker's continuous rating of 11,084 W"),
        ([BREAKER, 'peak = "14 kW"'], "above the breaker's rating of 13,856 W"),
        ([BREAKER, "peak = 0"], 'write peak = "none"'),
        (["budget = 4000", 'peak = "breaker"'], "needs a breaker"),
        (['breaker = "32A"'], "breaker must be a table"),
        (["breaker = { amps = 32, volts = 400 }"], "breaker needs phases"),
        (["breaker = { amps = 32, volts = 230, phases = 3 }"], "breaker.volts 230 is ambiguous"),
        (["breaker = { amps = 32, volts = 400, phases = 2 }"], "must be 1 or 3"),
        (["breaker = { amps = 32, volts = 400, phases = 3, pf = 1 }"], "unknown key 'pf'"),
        ([BREAKER, "phases = 3"], "phases must say how the nodes are wired"),
        ([BREAKER, 'phases = { L4 = "n1" }'], "'L4' is not a phase"),
        ([BREAKER, 'phases = { L1 = "n1", A = "n2" }'], "lists phase L1 twice"),
        ([BREAKER, 'phases = { L1 = "n1", L1-L2 = "n2" }'], "mixes line-to-neutral"),
        ([BREAKER, 'phases = { L1 = "n1", a = { L2 = "n2" } }'], "mixes phases and feeds"),
        ([BREAKER, 'phases = { L1 = "n[1-" }'], "invalid range"),
        ([BREAKER, 'phases.L1 = { budget = "1 kW" }'], "phase L1: needs a list of its nodes"),
        ([BREAKER, 'phases.L1 = { nodes = "n1", budget = 4000 }'], "rating of 3,694 W"),
        ([BREAKER, 'banks = { b1 = ["n1"] }'], "bank b1: needs a budget or a breaker"),
        ([BREAKER, 'banks."b 1" = ["n1"]'], "cannot name a bank"),
        (["budget = 4000", 'phases = { L1 = "n1" }'], "phase L1: needs a budget or a breaker"),
        (["breaker = { amps = 9, volts = 230, phases = 1 }", 'phases = "spread"'], "single-phase"),
    ],
)
def test_bad_wiring_is_refused_with_its_line(lines, problem):
    with pytest.raises(PowerCommandError) as refusal:
        rack_of(*lines)

    assert str(refusal.value).startswith("site.toml: line 1: r01: ")
    assert problem in str(refusal.value)


def test_empty_peak_beside_a_breaker_is_ambiguous():
    text = "racks:\n  r01:\n    peak:\n    breaker: {amps: 32, volts: 400, phases: 3}"

    with pytest.raises(PowerCommandError, match="peak is empty"):
        parse_site(text, "site.yaml")


def test_keys_that_a_file_omits_keep_their_signed_values():
    signed = wiring_of(BREAKER, 'phases.L1 = "n1"', 'banks.b = { nodes = "n1", budget = 900 }')

    wiring, kept = rack_of("budget = 4000", 'phases = "spread"').wiring.over(signed)

    assert kept == ["breaker", "banks"]
    assert wiring == Wiring(breaker=signed.breaker, is_spread=True, circuits=signed.circuits[1:])


NAMES = st.lists(st.from_regex(r"[a-z][a-z0-9-]{0,20}", fullmatch=True), max_size=4)
SINGLE_PHASE = st.fixed_dictionaries(
    {"amps": st.integers(10, 63), "volts": st.sampled_from([120, "230LN", "400LL"])},
    optional={"power_factor": st.just(0.95), "breaker_factor": st.just("90%")},
).map(lambda table: table | {"phases": 1})
OWN_RATING = st.fixed_dictionaries(
    {"nodes": NAMES, "breaker": SINGLE_PHASE},
    optional={"budget": st.integers(1, 800), "peak": st.sampled_from(["none", 1000])},
    # The default budget could be too low for that peak.
).filter(lambda table: table.get("peak") != 1000 or "budget" in table)
PHASES = st.sampled_from([("L1", "L2", "L3"), ("XY", "YZ", "ZX")]).flatmap(
    lambda keys: st.dictionaries(st.sampled_from(keys), NAMES | OWN_RATING, min_size=1)
)
TABLES = st.fixed_dictionaries(
    {"breaker": st.just({"amps": 32, "volts": 208, "phases": 3})},
    optional={
        "phases": st.just("spread") | PHASES | st.fixed_dictionaries({"a": PHASES, "b": PHASES}),
        "banks": st.dictionaries(st.sampled_from(["1", "left"]), OWN_RATING),
    },
)


@given(TABLES)
def test_wiring_survives_the_operator_log_and_the_export(table):
    site = parse_site(json.dumps({"racks": {"r01": table}}), "site.json")
    wiring = site["rack:r01"].wiring.over(Wiring())[0]

    assert decode_wiring(encode_wiring("r01", wiring).body) == ("r01", wiring)
    assert wiring_of(*(f"{key} = {value}" for key, value in wiring_keys(wiring))) == wiring


WORDS = st.sampled_from(
    ["nodes", "breaker", "amps", "volts", "phases", "budget", "peak", "L1", "a"]
)
ANY_VALUE = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 500) | st.text(max_size=6) | WORDS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=4),
    max_leaves=12,
)


@given(st.dictionaries(st.sampled_from(["breaker", "phases", "banks", "peak"]), ANY_VALUE))
def test_any_table_is_read_or_refused_with_its_name(table):
    text = json.dumps({"racks": {"r01": {"budget": 100} | table}})
    try:
        assert parse_site(text, "site.json")["rack:r01"].budget_watts == 100
    except (PowerCommandError, BadDocument) as error:
        assert "r01: " in str(error)  # noqa: PT017


FORMAT_1 = (
    "rack:r01", 1, ("20", "400LL", 3, None, "0.9"), False,
    (("phase", "a", "l1", ("n1",), None, None, 0), ("bank", "", "b1", (), None, 900, None)),
)  # fmt: skip


def test_record_of_format_1_stays_readable():
    wiring = wiring_of(
        "breaker = { amps = 20, volts = 400, phases = 3, breaker_factor = 0.9 }",
        'phases.a.L1 = { nodes = "n1", peak = "none" }',
        "banks.b1 = { nodes = [], budget = 900 }",
    )

    assert encode_wiring("r01", wiring).body == encode_document(FORMAT_1)
    assert decode_wiring(encode_document((*FORMAT_1, "later"))) == ("r01", wiring)


@given(st.binary(max_size=4), st.integers(0, 200))
def test_damaged_record_is_read_or_malformed(damage, position):
    body = encode_document(FORMAT_1)
    try:
        _, wiring = decode_wiring(body[:position] + damage + body[position + len(damage) :])
    except Malformed:
        return

    assert len(budgets_of(wiring)) <= 2


@pytest.mark.parametrize("name", ["phase:r01.l1", "phase:r01.l1.2", "phase:r01.l1.10"])
def test_any_name_of_a_circuit_resolves_to_its_newest_domain(name):
    others = ["phase:r01.l1-l2.11", "phase:r01.l2.12", "bank:r01.2", "bank:r01.3"]
    domain_ids = ["phase:r01.l1.9", "phase:r01.l1.10", *others]

    assert resolve_name(name, ["r01"], domain_ids) == "phase:r01.l1.10"
    assert resolve_name("bank:r01.2", ["r01"], domain_ids) == "bank:r01.2"


def test_long_names_give_distinct_ids_that_fit_a_record():
    racks = [f"hall-one-cold-aisle-seven-r{number:03}" for number in range(500)]
    circuit = Circuit(kind=CircuitKind.PHASE, feed="f" * 8, name="l3-l1")

    domain_ids = [current_domain_id(rack, circuit, {}) for rack in racks]

    assert len(set(domain_ids)) == len(racks)
    assert max(map(len, domain_ids)) + len(".99") <= NAME_CHARACTERS_MAX
    assert list(map(rack_tag_in, domain_ids)) == list(map(rack_tag, racks))
    assert len({slot_name_of("n" * 60 + end) for end in "ab"}) == 2
    assert len(slot_name_of("n" * 63)) == NAME_CHARACTERS_MAX
    assert not rack_of_slot(slot_name_of("switch a/b"))


def phase_warnings(wiring, highest_watts, budget_watts, peak_watts):
    ids = [NodeId(bytes([number]) * 16) for number in range(3)]
    slots = (Slot(name=f"u{n}", floor_watts=2600, node_id=one) for n, one in enumerate(ids))
    facts = WiringFacts(
        rack="r01",
        signed=SignedWiring(wiring=wiring),
        layout=Layout(margin_ppm=30_000, slots=tuple(slots)),
        budget_watts=budget_watts,
        peak_watts=peak_watts,
        nodes={one: WiredNode(f"n{n}", highest_watts) for n, one in enumerate(ids)},
    )
    return [condition.text for condition in wiring_conditions(facts)]


def test_unstated_wiring_warns_unless_one_phase_carries_the_whole_rack():
    breaker = read_breaker("16", "400", 3)

    (warning,) = phase_warnings(Wiring(breaker=breaker), 4400, 8868, 11_085)

    assert "carries 2,956 W continuously, but the rack can draw 11,085 W" in warning
    assert "can draw 8,868 W" in phase_warnings(Wiring(breaker=breaker), None, 8868, None)[0]
    assert "can draw 8,700 W" in phase_warnings(Wiring(breaker=breaker), 2900, 8868, 11_085)[0]
    assert not phase_warnings(Wiring(breaker=breaker), 980, 8868, 11_085)
    assert not phase_warnings(Wiring(breaker=breaker), 4400, 2900, None)
    assert not phase_warnings(Wiring(breaker=breaker, is_spread=True), 4400, 8868, 11_085)
    assert not phase_warnings(Wiring(), 4400, 8868, 11_085)


def test_site_file_accepts_the_spellings_of_a_nameplate():
    wiring = wiring_of('breaker = { amps = "60A", volts = "200-240V", phases = "3PH" }')

    assert wiring.breaker == read_breaker("60", "200", 3)
