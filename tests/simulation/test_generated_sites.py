"""On a few randomly wired sites, the budgets that esnode derives overload no breaker.

This is a short run of `tests.benchmarks.breakers`. It also proves that its checks detect an
injected bug.
"""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.structs import replace
from esnode.power.wiring import busway, electrical, ledgers
from tests.benchmarks.breakers.caps import Room, best_caps
from tests.benchmarks.breakers.measures import ROUNDING_RATIO, binding_ratios, even_racks, measure

SEEDS = range(1, 101)
CONNECTED_PHASES = busway.connected_phases
DEFECTS = {
    "supplies never fail": (electrical, "spare_count", lambda wiring, cords: 0),
    "phases are not rotated": (
        busway,
        "connected_phases",
        lambda wiring: CONNECTED_PHASES(replace(wiring, lines=tuple(sorted(wiring.lines)))),
    ),
    "a busway ignores its racks' power factor": (busway, "derated", lambda breaker, _: breaker),
    "any bound covers any other": (ledgers, "_covers", lambda bound, other: True),
}


def overloads(result):
    return [(result.seed, name) for ratio, name in result.protected if ratio > ROUNDING_RATIO]


def test_no_breaker_is_overloaded_without_a_fault_and_no_budget_rises():
    results = [measure(seed) for seed in SEEDS]

    assert [overload for result in results for overload in overloads(result)] == []
    assert [rise for result in results for rise in result.rises] == []
    assert sum(bool(result.protected) for result in results) > len(SEEDS) / 2
    assert sum(result.comparison_count for result in results) > len(SEEDS) / 2


@pytest.mark.parametrize("defect", DEFECTS)
def test_defect_in_the_model_overloads_a_breaker(defect, monkeypatch):
    monkeypatch.setattr(*DEFECTS[defect])
    # The cache must neither hide the defect nor keep its results.
    electrical.rack_rating.cache_clear()
    try:
        assert any(overloads(measure(seed)) for seed in range(1, 501))
    finally:
        electrical.rack_rating.cache_clear()


def test_busy_rack_on_several_pdus_or_single_cords_uses_its_binding_breaker():
    racks = [rack for rack in even_racks() if rack.pdus != "a" or rack.cords == (1, 0)]

    ratios = [binding_ratios(rack)[0] for rack in racks]

    assert 0.9 <= min(ratios) <= max(ratios) <= 1


@given(
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.integers(0, 6)), max_size=3),
    st.tuples(st.integers(1, 5), st.integers(1, 5)),
)
def test_best_caps_fit_and_are_no_worse_than_any_on_a_grid(rows, gains):
    rows = [(1, 1, 6), *rows]
    rooms = [Room({"a": first, "b": second}, watts) for first, second, watts in rows]

    def fits(a, b):
        return all(first * a + second * b <= watts + 1e-9 for first, second, watts in rows)

    def gain(a, b):
        return gains[0] * a + gains[1] * b

    caps = best_caps(rooms, dict(zip("ab", gains, strict=True)))

    best = caps.get("a", 0), caps.get("b", 0)
    grid = product([step / 2 for step in range(13)], repeat=2)
    assert fits(*best)
    assert gain(*best) >= max(gain(*point) for point in grid if fits(*point)) - 1e-9
