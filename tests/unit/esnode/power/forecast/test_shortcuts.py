"""`power capacity` uses a cache and a search to run faster. Neither may change any result."""

from itertools import product
from math import inf

from cluster.base.structs import replace
from esnode.power.forecast.comparison import count_until
from esnode.power.forecast.model import MeterLine, predict
from esnode.power.forecast.prediction_cache import PredictionCache
from tests.support.builders.capacity_nodes import node


def test_cache_tells_all_premises_apart():
    busy = node(700, 300, 650)
    variants = (
        busy,
        node(700, 100, 400),
        replace(busy, meter=MeterLine(500, 1.2)),
        replace(busy, floor_watts=1100),
        replace(busy, gpus=(replace(busy.gpus[0], ceiling_watts=350),)),
    )
    idle = node(70, 70, 70)
    cache = PredictionCache()
    flags = (False, True)
    for first, shared, metered, is_static, knows_demand in product(
        variants, (300, 900), (2100, inf), flags, flags
    ):
        case = [first, idle], shared, metered
        options = {"is_static": is_static, "knows_demand": knows_demand}
        assert cache.predict(*case, **options) == predict(*case, **options)
        assert cache.predict(*case, **options) is cache.predict(*case, **options)


def test_search_finds_every_count():
    for length, count in product(range(20), repeat=2):
        assert count_until(count.__le__, range(length)) == min(count, length)
