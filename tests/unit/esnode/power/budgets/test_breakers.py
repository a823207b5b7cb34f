"""Budgets derived from a breaker's rating."""

import math
import random

import pytest

from esnode.power.budgets.breakers import read_breaker
from esnode.power.budgets.errors import PowerCommandError


@pytest.mark.parametrize(
    ("options", "rating", "continuous"),
    [
        (("60A", "208", 3), 21_615, 17_292),
        (("60 amps", "120V L-N", 3), 21_600, 17_280),
        (("32", "400V", 3), 22_170, 17_736),
        (("32a", "230ln", 3), 22_080, 17_664),
        (("32A", "230 V line to line", 3), 12_747, 10_197),
        *((("32", v, 3), 22_170, 17_736) for v in ("230/400", "400Y/230 V", "400 V AC", "400V~")),
        (("60A", "208Y/120", 3), 21_615, 17_292),
        (("32A", "415Y/240", 3), 23_001, 18_400),
        (("60A", "208", 3, "0.95", None, "5%"), 19_508, 15_606),
        (("30A", "208", 1), 6_240, 4_992),
        (("16A", "230LN", 1, "95%"), 3_496, 2_796),
    ],
)
def test_breaker_gives_rating_and_continuous_watts(options, rating, continuous):
    breaker = read_breaker(*options)

    assert (breaker.rating_watts, breaker.continuous_watts) == (rating, continuous)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        *((("32A", v, 3), f"write {v}LL") for v in ("120", "220", "230", "240", "277", "347")),
        (("32A", "400LN", 3), "too high for line to neutral"),
        (("32A", "400", 1), "unusual for one phase"),
        (("32A", "230/400", 1), "write 230 if the load is between a line and neutral"),
        (("32A", "200/240", 3), "is not the two voltages of one system"),
        (("32A", "230-400", 3), "is not a voltage"),
        (("32A", "400", 3, None, None, "30%"), "from 0 to 0.2"),
        (("12kW", "208", 3), "is not a current"),
        (("0A", "208", 3), "out of range"),
        (("208V", "60A", 3), "is not a current"),
        (("60A", "208", 3, "95"), "from 0.5 to 1"),
        (("60A", "208", 3, "0"), "from 0.5 to 1"),
    ],
)
def test_invalid_or_ambiguous_breaker_is_a_usage_error(options, text):
    with pytest.raises(PowerCommandError) as raised:
        read_breaker(*options)

    assert raised.value.is_usage
    assert text in raised.value.lines[0]


def test_any_spelling_gives_80_percent_rounded_down():
    rng = random.Random(1)
    for _ in range(500):
        amps, volts, phases = rng.randint(1, 999), rng.randint(90, 350), rng.choice((1, 3))
        suffix = rng.choice(("LL", "l-l", "line-to-line", "LN", "L-N", "line to neutral"))
        factor = rng.randint(50, 100) / 100
        scale = 1 if phases == 1 else 3 if "N" in suffix or "neutral" in suffix else math.sqrt(3)

        breaker = read_breaker(
            f"{amps}{rng.choice(('', 'A', ' a', ' Amps'))}",
            f"{volts}{rng.choice(('', ' ', 'V', ' VAC '))}{suffix}",
            phases,
            str(factor),
        )

        assert -1e-6 < 0.8 * amps * volts * scale * factor - breaker.continuous_watts < 2


def test_random_text_is_refused_or_never_read_as_line_to_neutral_without_saying_so():
    rng = random.Random(2)
    pieces = ("208", "230", "4", "0", "e9", ".", ",", "-", " ", "V", "A", "L", "N", "LN", "\0", "٣")
    accepted = 0
    for _ in range(5000):
        amps, volts = ("".join(rng.choices(pieces, k=rng.randint(0, 3))) for _ in range(2))
        try:
            breaker = read_breaker(rng.choice((amps, "60A")), volts, 3)
        except PowerCommandError:
            continue
        accepted += 1
        assert breaker.is_line_to_neutral == ("N" in volts)
        assert 0 < breaker.continuous_watts < breaker.rating_watts
    assert accepted > 20
