"""An overloaded circuit throttles its own nodes first, and the rack if that does not help."""

from types import SimpleNamespace

import pytest

from cluster.power.ledger.portions import NO_PORTIONS
from esnode.power.currents.gauges import CurrentRating, Gauge, MeteredPdu
from esnode.power.currents.overload import OverloadMonitor
from esnode.power.wiring.model import Circuit, CircuitKind
from esnode.power.wiring.signed import SignedWiring

RACK, BANK = "rack:r01", "bank:r01.1"
CIRCUIT, OTHER = (Circuit(kind=CircuitKind.BANK, name=name) for name in "12")
RATING = CurrentRating(16, 20)
ABSENT = "the meter omits the gauge"


class Bank:
    """A PDU bank of 20 A. The stated wiring has the node n1 on it, but not n2."""

    def __init__(self, circuits=(CIRCUIT,), rating=RATING, is_removed=False):
        config = SimpleNamespace(
            domain_id=BANK, holders=["n1"], portions=NO_PORTIONS, is_removed=is_removed
        )
        self.signed = SignedWiring(configs={CIRCUIT: config})
        self.monitor = OverloadMonitor()
        self.circuits, self.rating, self.now = circuits, rating, 1000

    def read(self, amperes, seconds=1, *, watts=1000, is_throttled=True, **details):
        """Report this current for `seconds` while n1 draws `watts`.

        Return the fraction by which each resulting throttle reduces power.
        """
        gauge = Gauge(
            name="b1",
            label="bank 1",
            kind=CircuitKind.BANK,
            amperes=amperes,
            rating=self.rating,
            circuits=self.circuits,
        )
        gauges = () if amperes is ABSENT else (gauge,)
        pdus = [
            MeteredPdu(meter=SimpleNamespace(id="a"), pdu="", gauges=gauges, **details),
            MeteredPdu(meter=SimpleNamespace(id="b"), pdu=None),
        ]
        for _ in range(seconds):
            self.now += 1
            self.monitor.update(
                self.signed,
                RACK,
                pdus,
                {"n1": watts, "n2": 1000},
                self.now,
                is_throttled=is_throttled,
            )
        return {key: round(current.ratio, 3) for key, (current,) in self.monitor.currents.items()}


def test_nothing_is_throttled_without_a_known_excess():
    assert (OverloadMonitor().currents, OverloadMonitor().alarms) == ({}, ())
    assert Bank().read(15.9, 120) == {}
    assert Bank().read(None) == {}
    assert Bank(rating=None).read(99) == {}


def test_continuous_rating_applies_to_a_lasting_current():
    bank = Bank()

    assert bank.read(18, 5) == {}
    assert bank.read(18, 60)[BANK] == 1.125


def test_cut_is_as_deep_as_the_lasting_excess():
    assert Bank().read(24) == {BANK: 1.5}
    spiking = Bank()
    spiking.read(10, 9)
    assert spiking.read(24) == {BANK: 1.2}


@pytest.mark.parametrize(
    "wiring", [{"circuits": ()}, {"circuits": (CIRCUIT, OTHER)}, {"is_removed": True}]
)
def test_circuit_without_a_domain_throttles_the_rack(wiring):
    bank = Bank(**wiring)

    assert bank.read(24) == {RACK: 1.5}
    assert "the whole rack" in bank.monitor.alarms[0]
    assert bank.read(None, watts=500) == {RACK: 0.9}


@pytest.mark.parametrize(
    ("amperes", "is_escalated"), [(32, True), (24, True), (23.9, False), (None, True)]
)
def test_excess_that_does_not_halve_in_30_seconds_throttles_the_rack(amperes, is_escalated):
    bank = Bank()
    bank.read(32)

    assert RACK not in bank.read(amperes, 29)
    assert (RACK in bank.read(amperes)) == is_escalated


def test_returning_excess_gets_its_own_30_seconds():
    bank = Bank()
    bank.read(32, 20)
    bank.read(10, 20)

    assert RACK not in bank.read(32, 30)
    assert RACK in bank.read(32)
    assert bank.read(None, watts=500) == {BANK: 1.5, RACK: 1.5}, "both nodes now count"


def test_overload_is_followed_until_the_throttle_ends():
    bank = Bank()
    bank.read(24, is_throttled=False)

    assert bank.read(10) == {BANK: 0.5}
    assert bank.read(10, is_throttled=False) == {}
    assert bank.monitor.alarms == ()


@pytest.mark.parametrize("lost", [None, ABSENT])
def test_lost_current_follows_the_draw_since_its_last_new_value(lost):
    bank = Bank()
    bank.read(30, watts=1500)
    bank.read(24)
    bank.read(24, watts=500)

    assert bank.read(lost, watts=500, is_throttled=False) == {BANK: 0.6}
    assert "repair the meter" in bank.monitor.alarms[0]


def test_assumption_after_a_working_cut_only_rises_and_does_not_spread():
    bank = Bank()
    bank.read(24)
    bank.read(12, watts=800)
    bank.read(12, watts=500)

    assert bank.read(None, watts=250) == {BANK: 0.6}
    assert bank.read(None, 60, watts=1000) == {BANK: 1.5}


@pytest.mark.parametrize("is_corroborated", [True, False])
def test_only_a_measured_current_has_an_age_and_a_second_reader(is_corroborated):
    bank = Bank()
    for amperes, expected in ((24, (5, is_corroborated)), (None, (0, False))):
        bank.read(amperes, age_seconds=2, repeated_seconds=3, is_corroborated=is_corroborated)
        (current,) = bank.monitor.currents[BANK]
        assert (current.age_seconds, current.is_corroborated) == expected
