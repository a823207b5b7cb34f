"""The nodes' shares of a budget must never add up to more than the whole.

A rack reports it if they do, but not if watts only appear twice because a transfer is in progress.
"""

from cluster.power.conservation import SUSTAINED_SECONDS, ConservationMonitor
from cluster.power.rows import AccountReport
from cluster.power.units import FIRST_EPOCH, Epoch
from tests.support.builders.rack_rows import SHARES_PER_WATT, nodes, promise, row

MEMBERS = nodes(3)


def report(*rounds: tuple[float, list[AccountReport]]) -> list[int]:
    """Return the watts by which the nodes' shares exceed the budget, after each
    round of reports.
    """
    added = ConservationMonitor()
    found: list[int] = []
    for now, rows in rounds:
        for one in rows:
            added.record_report(one, now)
        found.append(added.excess_shares(MEMBERS, FIRST_EPOCH, now) // SHARES_PER_WATT)
    return found


def each_second(seconds: int, *rows: AccountReport) -> list[tuple[float, list[AccountReport]]]:
    return [(float(second), list(rows)) for second in range(seconds)]


def test_exact_share_total_reports_no_excess() -> None:
    assert set(report(*each_second(40, row(1, 5000), row(2, 3000), row(3, 2000)))) == {0}


def test_share_excess_is_reported_once_confirmed() -> None:
    found = report(*each_second(40, row(1, 5000), row(2, 3000), row(3, 2500)))

    assert set(found[: int(SUSTAINED_SECONDS)]) == {0}
    assert found[-1] == 500


def test_transfer_reported_by_one_side_is_not_excess() -> None:
    before, after = row(1, 5000), row(1, 4000, promises=(promise(2, 1000),))
    rounds = each_second(20, before, row(2, 3000), row(3, 2000))
    rounds += [(20.0 + second, [row(2, 4000), row(3, 2000)]) for second in range(6)]
    rounds += [(26.0 + second, [after, row(2, 4000), row(3, 2000)]) for second in range(30)]

    assert set(report(*rounds)) == {0}


def test_continuous_transfers_are_not_excess() -> None:
    rounds = []
    for second in range(60):
        shift = 1000 if second % 2 else 0
        # The second node's report is always one second late.
        late = 0 if second % 2 else 1000
        rounds.append((float(second), [row(1, 5000 - shift), row(2, 3000 + late), row(3, 2000)]))

    assert set(report(*rounds)) == {0}


def test_transfer_to_a_silent_node_counts_toward_the_total() -> None:
    giving = row(1, 6000, promises=(promise(3, 2000),))

    assert report(*each_second(40, giving, row(2, 2500)))[-1] == 500


def test_an_account_of_another_epoch_does_not_count() -> None:
    other = row(3, 9000, epoch=Epoch(2, 0))

    assert set(report(*each_second(40, row(1, 5000), row(2, 3000), other))) == {0}


def test_nonmember_shares_are_not_counted() -> None:
    assert set(report(*each_second(40, row(1, 5000), row(2, 5000), row(4, 5000)))) == {0}
