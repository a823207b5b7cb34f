"""Tests how power cords, PDU banks and busways are written in the site file, and the resulting
budgets.
"""

import json
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import Portion, Portions, decode_portions, encode_portions
from esnode.base.inputs.errors import BadDocument
from esnode.power.budgets.breakers import read_breaker
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.file import parse_site
from esnode.power.wiring.advice import absent_names, rack_warnings
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.export import wiring_keys
from esnode.power.wiring.hazards import probable_rack_mistakes
from esnode.power.wiring.intent import decode_intent, encode_intents
from esnode.power.wiring.model import NODE_CIRCUITS_MAX
from esnode.power.wiring.record import decode_wiring, encode_wiring
from esnode.power.wiring.wanted import Planned, PlannedSite
from tests.unit.esnode.power.wiring.test_wiring import budgets_of, rack_of, wiring_of

DELTA_50 = "breaker = { amps = 50, volts = 208, phases = 3 }"
DELTA_60 = 'breaker = { amps = 60, volts = "208Y/120", phases = 3 }'
WYE_32 = 'breaker = { amps = 32, volts = "240/415", phases = 3 }'
SIX_BANKS = 'banks = { count = 6, amps = 20, phases = "L1-L2, L2-L3, L3-L1" }'


def planned_site(text, nodes, static=()):
    """Plan a site file for racks with these nodes. Each node draws 100 W at its lowest limits."""
    site = parse_site(text, "site.toml")
    names = {}
    planned = {}
    for domain_id, table in site.items():
        slots = []
        for name in nodes.get(table.name, "").split():
            node_id = NodeId(bytes([len(names)]) * 16)
            names[node_id] = name
            slots.append(Slot(name=f"u-{name}", floor_watts=100, node_id=node_id))
        slots += static if table.name in nodes else ()
        planned[domain_id] = Planned(
            wiring=table.wiring.wiring,
            layout=Layout(margin_ppm=30_000, slots=tuple(slots)),
            is_strict=False,
            racks=table.racks,
        )
    above = {key: one for key, one in planned.items() if not key.startswith("rack:")}
    return PlannedSite(lambda rack: planned[f"rack:{rack}"], above, (), names)


def described(domains):
    """Return the budget of each rack or circuit, by its label.

    Each comes with the fraction of every server's draw that it carries.
    """
    return {
        one.circuit.label: (
            one.budget[0],
            {load.name: round(portion.ratio, 2) for load, portion in one.portions.items()},
        )
        for one in domains
    }


def rack_domains(nodes, *lines, static=()):
    site = planned_site("\n".join(["[racks.r01]", *lines]), {"r01": nodes}, static)
    return described(site.rack_domains("r01"))


@pytest.mark.parametrize(
    ("lines", "budget_watts"),
    [
        # APC's FAQ FA156194 gives 9,984 W for the three banks of its 50 A PDU.
        ([DELTA_50, 'banks = "3x20A"', 'phases = "spread"'], 9984),
        ([DELTA_50, 'banks = "3 x 20 A"', "cords = 6"], 9984),
        ([DELTA_60, 'banks = "6x20"', "cords = 6"], 17_292),
        ([DELTA_60, 'banks = "none"', "cords = 6"], 17_292),
        # Two of the four remaining supplies can be on one phase.
        ([DELTA_60, 'banks = "6x20A"', 'cords = "4+2"'], 11_528),
        ([DELTA_60, "cords = { count = 6, may_fail = 2 }"], 11_528),
        # With a PDU lost, the three cords of every node can be on the same three banks.
        ([DELTA_60, 'banks = "6x20A"', "pdus = 2", "cords = 6"], 9984),
        ([DELTA_60, SIX_BANKS, "pdus = 2", "cords = 6", 'plugs."n[1-4]" = "in turn"'], 17_292),
        ([WYE_32, "pdus = 3", 'cords = "4+2"'], 24_532),
        (
            ["breaker = { amps = 30, volts = 208, phases = 1 }", 'banks = "2x20A"', "cords = 1"],
            3328,
        ),
    ],
)
def test_budget_is_what_the_weakest_breaker_carries(lines, budget_watts):
    assert rack_of(*lines).budget_watts == budget_watts


def test_evenly_wired_nodes_need_no_domain_until_a_switch_is_added():
    lines = (DELTA_50, 'banks = "3x20A"', "cords = 6")
    switch = [Slot(name="switch", floor_watts=300, is_static=True)]
    empty = [Slot(name="u09", floor_watts=100)]

    assert rack_domains("n1 n2", *lines) == {}
    assert rack_domains("n1 n2", *lines, static=empty) == {}
    assert rack_domains("n1 n2", *lines, static=switch) == {
        "bank 1": (3328, {"n1": 0.33, "n2": 0.33, "switch": 1})
    }


def test_banks_with_the_same_nodes_share_one_domain():
    lines = (DELTA_60, SIX_BANKS, "pdus = 2", "cords = 6", 'plugs."n[1-3]" = "in turn"')

    assert rack_domains("n1 n2 n3", *lines) == {
        "bank 1 of feed a": (3328, {"n1": 0.33, "n3": 0.33}),
        "bank 4 of feed a": (3328, {"n2": 0.33}),
    }


def test_node_on_too_many_circuits_gets_merged_domains_and_a_warning():
    others = (f'plugs.n{bank + 1} = "{bank}"' for bank in range(1, 7))
    text = "\n".join(["[racks.r01]", DELTA_60, SIX_BANKS, 'plugs.n1 = "1 2 3 4 5 6"', *others])
    site = planned_site(text, {"r01": "n1 n2 n3 n4 n5 n6 n7"})

    domains = site.rack_domains("r01")

    assert len(domains) == NODE_CIRCUITS_MAX
    assert len({circuit for one in domains for circuit in one.covers}) == 9
    assert "too many different circuits" in " ".join(rack_warnings(site, "r01"))


def test_empty_slot_counts_on_every_circuit_unless_a_listed_name_stands_for_it():
    empty = [Slot(name="u09", floor_watts=100)]

    unlisted = rack_domains("n1 n2", WYE_32, 'phases = { L1 = "n1", L2 = "n2" }', static=empty)
    listed = rack_domains("n1 n2", WYE_32, 'phases = { L1 = "n1", L2 = "n2, n3" }', static=empty)

    assert [list(loads) for _, loads in unlisted.values()] == [
        ["n1", "slot u09"],
        ["n2", "slot u09"],
    ]
    assert [list(loads) for _, loads in listed.values()] == [["n1"], ["n2", "n3"]]


@pytest.mark.parametrize(
    ("amps", "expected"), [(20, (2881, 3602)), (60, (2881, 3602)), (15, (2496, 3120))]
)
def test_breaker_of_a_phase_never_raises_its_budget(amps, expected):
    wiring = wiring_of(
        "breaker = { amps = 30, volts = 208, phases = 3 }",
        'phases.L1-L2.nodes = "n1"',
        f"phases.L1-L2.breaker = {{ amps = {amps}, volts = 208, phases = 1 }}",
    )

    assert budgets_of(wiring) == {"phase L1-L2": expected}


def test_bank_inherits_the_power_factor_and_low_voltage_of_its_feed():
    wiring = wiring_of(
        'breaker = { amps = 30, volts = 208, phases = 3, power_factor = 0.95, low_voltage = "5%" }',
        'banks.b1 = { nodes = "n1", breaker = { amps = 20, volts = 208, phases = 1 } }',
    )

    assert budgets_of(wiring) == {"bank b1": (3003, 3754)}


def busway_domains(row, first, second):
    text = "\n".join(
        [
            "[domains.row-a]",
            'contains = ["r01", "r02"]',
            *row,
            "[racks.r01]",
            *first,
            "[racks.r02]",
            *second,
        ]
    )
    return described(planned_site(text, {"r01": "n1", "r02": "n2"}).line_domains("row:a"))


def test_busway_lines_follow_the_rotation_of_each_rack():
    first = [WYE_32, 'phases.L1 = "n1"']

    assert busway_domains([WYE_32], first, [WYE_32, 'phases.L1 = "n2"']) == {
        "line L1": (6133, {"n1": 1, "n2": 1})
    }
    assert busway_domains([WYE_32], first, [WYE_32, 'phases.L1 = "n2"', 'lines = "L2 L3 L1"']) == {
        "line L1": (6133, {"n1": 1}),
        "line L2": (6133, {"n2": 1}),
    }


def test_load_between_two_lines_counts_on_both_beside_a_load_on_one():
    single = ["breaker = { amps = 30, volts = 120, phases = 1 }", 'lines = "L1"']

    assert busway_domains([DELTA_50], [DELTA_50, 'plugs.n1 = "L1-L2"'], single) == {
        "line L1": (4803, {"n1": 0.58, "n2": 1})
    }


def test_busway_needs_no_domain_for_balanced_racks_or_beside_smaller_breakers():
    balanced = [WYE_32, "cords = 6"]
    large = WYE_32.replace("32", "64")

    assert busway_domains([WYE_32], balanced, balanced) == {}
    assert busway_domains([large], [WYE_32, 'plugs.n1 = "L1"'], [WYE_32, 'plugs.n2 = "L1"']) == {}


def test_busway_lines_inherit_the_lowest_power_factor_and_voltage_of_their_racks():
    first = [WYE_32.replace(" }", ", power_factor = 0.9 }"), "cords = 6"]
    second = [WYE_32.replace(" }", ', power_factor = 0.98, low_voltage = "5%" }'), "cords = 6"]
    stated = WYE_32.replace(" }", ", power_factor = 1, low_voltage = 0 }")

    assert busway_domains([WYE_32], first, second) == {"line L1": (5244, {"n1": 0.33, "n2": 0.33})}
    assert busway_domains([stated], first, second) == {}


def test_busway_supplies_every_pdu_unless_each_has_its_own():
    rack = [WYE_32, "pdus = 2", "cords = 6"]

    assert busway_domains([WYE_32], rack, rack) == {"line L1": (6133, {"n1": 0.67, "n2": 0.67})}
    assert busway_domains([WYE_32, "pdus = 2"], rack, rack) == {}


@pytest.mark.parametrize("outlets", ['"a.1, b.1"', '["A1", "b/1"]', '"1"', "1", '"a.b1 b:1"'])
def test_outlets_have_several_spellings(outlets):
    wiring = wiring_of(DELTA_50, 'banks = "3x20A"', "pdus = 2", f"plugs.n1 = {outlets}")

    assert dict(wiring_keys(wiring))['plugs."n1"'] == '"a.1, b.1"'


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ([DELTA_60, 'banks = "3x16A,3x20A"'], "one by one in a site file"),
        ([DELTA_60, "banks = 6"], 'banks must be like "6x20A"'),
        ([DELTA_60, "banks = { count = 6 }"], "banks needs count and amps"),
        ([DELTA_60, 'banks = "4x20A"', "cords = 6"], "the same number of banks"),
        ([DELTA_60, 'banks = "6x20A"'], "state the cords of a node"),
        ([DELTA_60, 'banks = "6x20A"', 'plugs.n1 = "1"'], "needs the phase of each bank"),
        ([DELTA_60, 'cords = "0+2"'], "may fail must be a number from 0 to 1"),
        ([DELTA_60, "cords = 17"], "from 1 to 16"),
        ([DELTA_60, "cords = 6", 'phases = "spread"'], "Remove `phases`"),
        ([DELTA_60, "pdus = 2"], "`pdus` needs `cords`"),
        ([DELTA_60, 'pdus = ["l1", "a"]', "cords = 2"], "looks like a bank or a phase"),
        ([DELTA_60, SIX_BANKS, "pdus = 2", 'plugs.n1 = "a.7"'], "they are a.1 to b.6"),
        ([DELTA_60, SIX_BANKS, "pdus = 2", 'plugs.n1 = "c.1"'], "'c.1' is not an outlet"),
        ([DELTA_60, 'plugs.n1 = "1"'], "For banks, state `banks`"),
        ([DELTA_60, 'plugs.n1 = "L1 L1-L2"'], "mixes line-to-neutral"),
        ([DELTA_60, 'plugs."n[1-2]" = "L1"', 'plugs.N2 = "L2"'], "n2 is listed twice"),
        ([DELTA_60, 'plugs.n1 = "in turn"'], "needs `cords`"),
        ([DELTA_60, "pdus = 2", "cords = 5", 'plugs.n1 = "in turn"'], "5 cords equally among 2"),
        ([DELTA_60, "cords = 6", 'lines = "L1, L1, L2"'], "lines must name"),
        ([DELTA_60, "cords = 1", 'budget = "6 kW"'], "continuous rating of 5,764 W"),
        (["budget = 4000", "cords = 6"], "need the rack's breaker"),
    ],
)
def test_bad_cabling_is_refused_with_its_line(lines, problem):
    with pytest.raises(PowerCommandError) as refusal:
        rack_of(*lines)

    assert str(refusal.value).startswith("site.toml: line 1: r01: ")
    assert problem in str(refusal.value)


def test_line_to_neutral_voltage_of_208_is_questioned():
    text = '[racks.r01]\nbreaker = { amps = 20, volts = "208LN", phases = 3 }'

    (warning,) = probable_rack_mistakes(planned_site(text, {"r01": "n1"}).rack_of("r01").wiring, ())

    assert "write 208 without LN" in warning


@st.composite
def cabled_tables(draw):
    pdus = draw(st.sampled_from([["a"], ["a", "b"], ["pdu-1", "pdu-10", "x"]]))
    bank_count = draw(st.sampled_from([0, 3, 6]))
    places = [str(number + 1) for number in range(bank_count)] or ["L1", "L2", "L3"]
    outlets = st.lists(
        st.sampled_from([f"{pdu}.{place}" for pdu in pdus for place in places]),
        min_size=1,
        max_size=6,
    )
    plug = outlets | st.fixed_dictionaries({"outlets": outlets, "may_fail": st.just(0)})
    banks = {"count": bank_count, "amps": 16, "phases": "L3, L1, L2"} if bank_count else "none"
    return draw(
        st.fixed_dictionaries(
            {
                "breaker": st.just({"amps": 32, "volts": 400, "phases": 3, "low_voltage": "5%"}),
                "pdus": st.just(pdus),
                "banks": st.just(banks),
                "cords": st.sampled_from([1, 6, "4+2", "1+1"]),
            },
            optional={
                "plugs": st.dictionaries(st.sampled_from(["n1", "n2", "a.b"]), plug, min_size=1),
                "lines": st.permutations(["L1", "L2", "L3"]),
            },
        )
    )


def wiring_in(table):
    return parse_site(json.dumps({"racks": {"r01": table}}), "site.json")["rack:r01"].wiring.wiring


@given(cabled_tables())
def test_cabling_survives_the_operator_log_and_the_export(table):
    wiring = wiring_in(table)

    assert decode_wiring(encode_wiring("r01", wiring).body) == ("r01", wiring)
    assert wiring_of(*(f"{key} = {value}" for key, value in wiring_keys(wiring))) == wiring


@given(cabled_tables(), st.binary(max_size=3), st.integers(0, 200))
def test_damaged_cabling_is_malformed_or_still_has_a_rating(table, damage, position):
    body = encode_wiring("r01", wiring_in(table)).body
    try:
        owner, wiring = decode_wiring(body[:position] + damage + body[position + len(damage) :])
    except Malformed:
        return

    assert ":" in owner or wiring.breaker is None or rack_rating(wiring).continuous_watts > 0


WORDS = st.sampled_from(
    ["count", "amps", "phases", "may_fail", "outlets", "n1", "a.1", "L1", "4+2", "3x20", "in turn"]
)
ANY_VALUE = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 20) | st.text(max_size=5) | WORDS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=3),
    max_leaves=8,
)


@given(cabled_tables(), st.sampled_from(["pdus", "banks", "cords", "plugs", "lines"]), ANY_VALUE)
def test_any_value_is_read_or_refused_with_the_racks_name(table, key, value):
    try:
        assert rack_rating(wiring_in(table | {key: value})).continuous_watts > 0
    except (PowerCommandError, BadDocument) as error:
        assert "r01: " in str(error)  # noqa: PT017


@given(st.integers(1, 16), st.integers(1, 16), st.integers(0, 10**6))
def test_portion_converts_to_the_safe_side(count, total, watts):
    portion = Portion.of(count, total)

    assert portion.on_circuit(portion.at_node(watts)) <= watts
    assert portion.at_node(portion.on_circuit(watts)) >= watts
    assert portion.on_circuit(watts) * total >= watts * min(count, total)


def test_records_of_portions_and_intents_keep_format_1():
    portions = Portions(by_node={NodeId(b"\x01" * 16): Portion.of(1, 4)}, covers=("bank:a:1",))
    body = (
        b"\x94\xaabank:r01.1\x01\x91\x92\xc4\x10"
        + b"\x01" * 16
        + b"\xce\x00\x02\xbf\xd4\x91\xa8bank:a:1"
    )
    (intent,) = encode_intents(["r01"], is_open=True)

    assert encode_portions("bank:r01.1", portions).body == body
    assert decode_portions(body) == ("bank:r01.1", portions)
    assert intent.body == b"\x94\xa8rack:r01\x01\xc3\x91\xa3r01"


def test_intents_fit_records_and_a_racks_key_cannot_speak_for_another_rack():
    racks = [f"hall-one-cold-aisle-seven-r{number:05}" for number in range(500)]

    intents = list(encode_intents(racks, is_open=False))

    assert [name for intent in intents for name in decode_intent(intent.body)[1]] == racks
    assert max(len(intent.body) for intent in intents) < 16 * 1024
    with pytest.raises(Malformed):
        decode_intent(b"\x94\xa8rack:r01\x01\xc2\x91\xa3r02")


@pytest.mark.parametrize("volts", ["208V Delta", "208\u0394"])
def test_delta_voltage_is_between_lines(volts):
    assert read_breaker("60A", volts, 3).continuous_watts == 17_292


def test_misspelled_load_is_named_with_the_nearest_real_one():
    def load(name, is_absent):
        return SimpleNamespace(name=name, names=(name,), is_absent=is_absent)

    loads = [load("switch", is_absent=False), load("swtich", is_absent=True)]

    assert "swtich (did you mean switch?), which the rack does not have" in absent_names(loads)
