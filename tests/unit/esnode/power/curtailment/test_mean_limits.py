"""A temporary power limit can apply to a rack's mean draw over a minute, instead of every instant.

Tests how such a limit is encoded, and how esnode decides afterwards whether it was met.
"""

import pytest

from cluster.base.ids import RackId
from cluster.identity.limit_records import (
    LimitAdded,
    Period,
    decode_limit_command,
    encode_limit_command,
)
from esnode.power.curtailment.occurrence import MinuteMean, Occurrence, report_rack
from esnode.power.report.status_limits import check_draw_within_limit

START, LIMIT_WATTS = 1000, 10_000


def test_mean_flag_is_appended_so_that_older_agents_read_a_strict_limit():
    terms = {"rack_watts": ((RackId("r01"), 9000),), "periods": (Period(START, 600),)}
    strict, mean = (LimitAdded(**terms, is_mean=is_mean) for is_mean in (False, True))

    bodies = [encode_limit_command(one) for one in (strict, mean)]

    assert [decode_limit_command(one) for one in bodies] == [strict, mean]
    assert bodies[1].kind == bodies[0].kind
    assert bodies[1].body[1:-1] == bodies[0].body[1:]


def report(draws):
    record = Occurrence(
        id="a",
        rack="r01",
        start_unix_seconds=START,
        end_unix_seconds=START + len(draws),
        limit_watts=LIMIT_WATTS,
        is_announced=True,
        is_mean=True,
        baseline_watts=12_000,
    )
    mean = MinuteMean()
    for now, draw in enumerate([12_000, *draws], START - 1):
        _, cause = check_draw_within_limit(LIMIT_WATTS, {"grade": "A"}, draw)
        record.add(now, LIMIT_WATTS, draw, cause, mean.add(record, now, draw))
    return report_rack("r01", record, "n1")


def test_short_excess_within_a_minutes_mean_is_no_breach():
    result = report([9700] * 100 + [11_000] * 5 + [9700] * 100)

    assert (result["is_met"], result["causes"]) == (True, [])


@pytest.mark.parametrize(
    "draws",
    [
        pytest.param([9700] * 100 + [11_000] * 20 + [9700] * 100, id="one minute of many"),
        pytest.param([9700] + [10_500] * 29, id="shorter than a minute"),
    ],
)
def test_mean_above_the_limit_is_not_met(draws):
    result = report(draws)

    assert result["is_met"] is False
    assert "draws more than the limit" in result["causes"][0]


def test_unknown_draw_is_not_met_on_trust():
    assert report([9700] * 100 + [None] * 30 + [9700] * 100)["is_met"] is None
