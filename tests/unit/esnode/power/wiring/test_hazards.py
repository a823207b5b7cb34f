"""If a rack's wiring puts a breaker at risk, the status keeps saying so after the budget has been
set.
"""

from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.file import parse_site
from esnode.power.wiring.advice import rack_warnings
from esnode.power.wiring.busway import busway_of
from esnode.power.wiring.conditions import WiredNode, WiringFacts, wiring_conditions
from esnode.power.wiring.coverage import coverage_text, reliance_text
from esnode.power.wiring.signed import NO_WIRING, SignedBusway, SignedWiring
from tests.unit.esnode.power.wiring.test_cords import planned_site
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

NODE = NodeId(bytes(16))
BREAKER = "breaker = { amps = 20, volts = 208, phases = 3 }"


def notices(signed, *, is_planned=False, are_faults=False):
    slots = (Slot(name="u01", floor_watts=500, node_id=NODE),)
    facts = WiringFacts(
        rack="r01",
        signed=signed,
        layout=Layout(margin_ppm=30_000, slots=slots),
        budget_watts=1000,
        peak_watts=None,
        nodes={NODE: WiredNode("n1", 900)},
        is_planned=is_planned,
    )
    return [one.kind for one in wiring_conditions(facts) if one.is_fault == are_faults]


@pytest.mark.parametrize(
    ("stated", "kinds"),
    [
        ((BREAKER, "pdus = 2", 'cords = "4+2"'), []),
        ((BREAKER, "pdus = 2", 'cords = "5+1"', 'plugs.n1 = "in turn"'), []),
        ((BREAKER, "pdus = 2", "cords = 1"), []),
        ((BREAKER, "pdus = 2", "cords = 6"), []),
        ((BREAKER, "pdus = 3", 'cords = "4+2"'), []),
        ((BREAKER, 'cords = "4+2"'), []),
        ((BREAKER, "cords = 2", 'plugs.n1 = "L1-L2"'), ["wiring_unusual"]),
        ((BREAKER.replace("208", '"208LN"'), "cords = 3"), ["wiring_unusual"]),
    ],
)
def test_preview_and_status_have_the_same_notices(stated, kinds):
    signed = SignedWiring(wiring=wiring_of(*stated))

    assert notices(signed) == notices(signed, is_planned=True) == kinds
    assert "not cover a lost feed" not in coverage_text(signed)


@pytest.mark.parametrize(
    ("stated", "spare_count"),
    [
        (("pdus = 2", 'cords = "4+2"'), 3),
        (("pdus = 2", 'cords = "2+4"'), 4),
        (("pdus = 3", 'cords = "5+1"'), 2),
        (('cords = "4+2"',), 2),
        (("pdus = 2", 'cords = "5+1"', 'plugs.n1 = "in turn"'), 3),
        (("pdus = 2", 'plugs.n1 = { outlets = "a.L1-L2, b.L1-L2", may_fail = 0 }'), 1),
        (("pdus = 2", 'plugs.n1 = { outlets = "a.L1-L2, a.L2-L3", may_fail = 0 }'), 0),
    ],
)
def test_signed_spares_allow_for_the_loss_of_one_pdu(stated, spare_count):
    wiring = wiring_of(BREAKER, *stated)

    assert (wiring.plugged_cords(["n1"]) or wiring.cords).spare_count == spare_count


def test_single_phase_busway_never_assumes_better_power_than_its_racks():
    ideal = "breaker = { amps = 30, volts = 230, phases = 1 }"
    stated = ideal.replace(" }", ", power_factor = 0.9 }")
    site = f'[racks.r01]\n{stated}\n[domains.row-a]\ncontains = ["r01"]\n'
    with pytest.raises(PowerCommandError, match="state them for it too"):
        parse_site(site + ideal, "site.toml")
    assert parse_site(site + stated, "site.toml")["row:a"].budget_watts == 4968

    # An earlier release has signed the ideal rating.
    busway = busway_of("row:a", wiring_of(ideal), {"r01": wiring_of(stated)}, 0, [])
    signed = SignedWiring(wiring=wiring_of(stated), busways=(SignedBusway(busway, 5520, None, {}),))
    assert "above_rating" in notices(signed, are_faults=True)


def test_stated_fallback_far_below_the_budget_relies_on_the_reaction():
    def text(watts):
        fallback = Fallback(watts, ("a", "b"))
        config = SimpleNamespace(budget_watts=4000, peak_watts=None, fallback=fallback)
        return reliance_text(NO_WIRING, config)

    assert text(3200) is None
    assert text(2000).endswith("up to 200% of the fallback")


@pytest.mark.parametrize(("amps", "is_limited"), [(3, True), (20, False)])
def test_banks_of_redundant_pdus_count_once_in_the_preview_and_the_status(amps, is_limited):
    banks = f'banks = {{ count = 6, amps = {amps}, phases = "L1-L2, L2-L3, L3-L1" }}'
    stated = (BREAKER, banks, "pdus = 2", "cords = 6", 'plugs."n[1-2]" = "in turn"')
    site = planned_site("\n".join(("[racks.r01]", *stated)), {"r01": "n1 n2"})
    watts = f"{6 * int(0.8 * amps * 208):,}"

    assert (watts in "".join(rack_warnings(site, "r01"))) == is_limited
    assert (watts in coverage_text(SignedWiring(wiring=wiring_of(*stated)))) == is_limited
