"""When the event timelines of several nodes are merged, an event that several saw appears only
once.
"""

from esnode.insights.history.timeline import Event, merge


def event(at, kind, **fields):
    return Event(id=at, at="", unix_seconds=at, kind=kind, subject="n3", node="n3", **fields)


def test_one_failure_seen_by_two_nodes_appears_once():
    first, second, later = (event(at, "member", after="failed") for at in (1, 2, 500))
    merged = merge({"n1": [second, later], "n2": [first]})
    assert [(row["id"], row["seen_by"]) for row in merged] == [(1, ["n1", "n2"]), (500, ["n1"])]


def test_a_node_cannot_report_the_local_events_of_another():
    merged = merge({"n1": [event(1, "job")], "n3": [event(2, "job")]})
    assert [row["node"] for row in merged] == ["n1", "n3"]


def test_clean_stop_hides_the_failure_that_an_unnotified_node_saw():
    stopped, failed = event(1, "member", after="stopped"), event(8, "member", after="failed")
    restarted, crashed = event(20, "self", after="alive"), event(50, "member", after="failed")
    merged = merge({"n1": [stopped], "n2": [failed, crashed], "n3": [restarted]})
    assert [row["id"] for row in merged] == [1, 20, 50]


def test_operator_record_appears_once_however_it_is_worded():
    named, unnamed = (event(1, "operator", record="ab", reason=text) for text in ("n3", "0f3a"))
    assert len(merge({"n1": [named], "n2": [unnamed]})) == 1


def test_rack_wide_power_change_appears_once_without_a_node():
    def seen(witness):
        lines = (
            f"rack:r01: emergency power throttle is now 40.0%: {witness} measured it",
            "rack:r01: emergency power throttle is now 20.0%: back under budget",
            "temporary limit 0f3a of rack r01 ended",
            "rack:r01: overload began: The rack draws 5,000 W",
            "The power gate is open again",
        )
        return [event(at, "power", reason=line) for at, line in enumerate(lines)]

    merged = merge({"n1": seen("n1"), "n2": seen("n3")})
    assert [(row["node"], row["seen_by"]) for row in merged] == [
        *[(None, ["n1", "n2"])] * 4, ("n1", ["n1"]), ("n2", ["n2"]),
    ]  # fmt: skip


def test_throttles_of_two_racks_stay_apart():
    first, second = (
        event(1, "power", reason=f"rack:{rack}: emergency power throttle is now 9.0%: over")
        for rack in ("r01", "r02")
    )
    assert [row["node"] for row in merge({"n1": [first], "n2": [second]})] == ["n1", "n2"]
