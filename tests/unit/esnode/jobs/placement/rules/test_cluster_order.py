"""Tests the order in which waiting jobs get GPUs across the cluster, and their predicted start
times.

Both are computed from what each node reports about its jobs and GPUs.
"""

from collections import Counter

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from cluster.migration.queue_rules import QueueChange, QueueRules
from esnode.jobs.cluster.queue.queue_exchange import QUEUE
from esnode.jobs.placement.rules.cluster_order import QueueState, plan_queue
from esnode.jobs.placement.rules.holds import first_passed
from esnode.jobs.placement.rules.queue_report import (
    Allocation,
    Envelope,
    Group,
    QueueReport,
    Version,
    WaitingJob,
    report_text,
)
from esnode.jobs.placement.rules.start_forecast import forecast_starts

FAIR = QueueRules()


def group(user, since=0.0, *, gpus=1, priority=4, aged=None, count=1, **more):
    key = f"{user}/{since}/{gpus}/{priority}"
    first = WaitingJob(key, since, aged or priority)
    return Group(
        key=key,
        user=user,
        priority=priority,
        gpu_count=gpus,
        jobs=(first,),
        unlisted_count=count - 1,
        **more,
    )


def node(*groups, size=2, running=(), **more):
    free_count = size - sum(job.gpu_count for job in running)
    return QueueReport(
        free_gpu_count=free_count, gpu_count=size, allocations=tuple(running), groups=groups, **more
    )


def running(user, name="", ends=None):
    return Allocation(name or user, user, 1, 0.0, ends)


def starts(reports, rules=FAIR):
    turns = plan_queue(reports, rules).turns
    return [(turn.group.user, turn.node) for turn in turns if turn.is_start]


def test_higher_priority_gets_a_gpu_that_another_node_has_freed():
    reports = {"n1": node(group("ada", priority=9), size=0), "n2": node(group("bob"), size=1)}

    assert starts(reports) == [("ada", "n2")]


@pytest.mark.parametrize(("is_fair", "winner"), [(True, "bob"), (False, "ada")])
def test_aged_sweep_outranks_a_newcomer_only_in_submission_order(is_fair, winner):
    reports = {
        "n1": node(group("ada", aged=7, count=50), running=[running("ada")]),
        "n2": node(group("bob", 5000.0), size=0),
    }

    assert starts(reports, QueueRules(is_fair=is_fair)) == [(winner, "n1")]


@pytest.mark.parametrize(("aged", "winner"), [(3, "ada"), (4, "bob")])
def test_ageing_brings_a_low_priority_level(aged, winner):
    groups = group("ada", 900.0), group("bob", priority=1, aged=aged)

    assert starts({"n1": node(*groups, running=[running("ada")])}) == [(winner, "n1")]


def test_users_take_turns_on_a_single_gpu():
    groups = group("ada", count=50), group("bob", 100.0)

    assert starts({"n1": node(*groups, size=1, last_starts=(("ada", 50.0),))}) == [("bob", "n1")]


def test_wide_job_holds_one_node_and_leaves_the_other_to_later_jobs():
    reports = {
        "n1": node(group("ada", count=9), running=[running("ada", "a", ends=900.0)]),
        "n2": node(running=[running("ada", "b", ends=60.0)]),
        "n3": node(group("bob", 10.0, gpus=2), size=0),
    }

    turns = plan_queue(reports, FAIR).turns

    assert [(turn.group.user, turn.node, turn.is_start) for turn in turns] == [
        ("bob", "n2", False),
        ("ada", "n1", True),
    ]


@pytest.mark.parametrize("needs", [{"gpus": 4}, {"nodes": ("n9",)}, {"memory_bytes": 101}])
def test_job_that_can_never_run_on_a_node_holds_nothing_there(needs):
    groups = group("ada", priority=9, **needs), group("bob", 10.0)

    assert starts({"n1": node(*groups, size=1, memory_bytes=100)}) == [("bob", "n1")]


def test_gpu_limit_counts_all_nodes():
    rules = FAIR.after(QueueChange(limits={"gpu_count": 2}))
    reports = {"n1": node(group("ada", count=9), size=4), "n2": node(running=[running("ada")])}

    assert starts(reports, rules) == [("ada", "n1")]


def test_job_on_its_way_to_another_node_counts_once():
    moving = group("ada")
    reports = {"n1": node(moving, size=0), "n2": node(running=[running("ada", moving.key)])}

    plan = plan_queue(reports, FAIR)

    assert (plan.turns, plan.held_gpus, plan.spare_gpus) == ((), {"ada": 1}, {"n2": 1})


def test_job_that_has_left_counts_before_its_new_node_reports_it():
    departures = (("n2", running("ada")),)
    reports = {
        "n1": node(group("ada"), size=1, departures=departures),
        "n2": node(group("bob", 10.0), size=1),
    }

    assert starts(reports) == [("bob", "n1")]


def test_forecast_gives_times_only_as_far_as_time_limits_reach():
    sweep = group("ada", count=2)
    thesis = group("bob", 10.0, run_seconds=50.0)
    jobs = [running("ada", "a", ends=100.0), running("ada", "b")]

    forecast = forecast_starts({"n1": node(sweep, thesis, running=jobs)}, FAIR, 20.0)

    assert forecast == {
        ("n1", thesis.key, 0): (1, 100.0),
        ("n1", sweep.key, 0): (2, 150.0),
        ("n1", sweep.key, 1): (3, None),
    }


USERS = st.sampled_from(["ada", "bob", "cy"])
GROUPS = st.builds(
    group,
    USERS,
    st.floats(0, 1000),
    gpus=st.integers(1, 5),
    priority=st.integers(0, 9),
    count=st.integers(1, 4),
)
REPORTS = st.dictionaries(
    st.sampled_from(["n1", "n2", "n3"]),
    st.builds(
        lambda groups, users, free_count: node(
            *groups, size=len(users) + free_count, running=[running(user) for user in users]
        ),
        st.lists(GROUPS, max_size=3, unique_by=lambda group: group.key),
        st.lists(USERS, max_size=3),
        st.integers(0, 4),
    ),
)


@given(REPORTS, st.booleans())
def test_every_node_computes_the_same_plan_and_assigns_no_gpu_twice(reports, is_fair):
    rules = QueueRules(is_fair=is_fair)

    plan = plan_queue(reports, rules)

    assert plan == plan_queue(dict(reversed(reports.items())), rules)
    taken = Counter(plan.spare_gpus)
    for turn in plan.turns:
        taken[turn.node] += turn.group.gpu_count * turn.is_start
    assert all(taken[name] <= report.free_gpu_count for name, report in reports.items())
    count = sum(1 + group.unlisted_count for report in reports.values() for group in report.groups)
    positions = [start.position for start in forecast_starts(reports, rules, 0.0).values()]
    assert positions == list(range(1, count + 1))


@given(REPORTS, st.text())
def test_report_survives_the_wire_with_any_user_name(reports, user):
    for report in (*reports.values(), node(group("ada"), running=[running(report_text(user))])):
        envelope = Envelope(Version(1, 2), None, report)

        assert QUEUE.request.decode(QUEUE.request.encode(envelope)) == envelope


@pytest.mark.parametrize(
    "change", [{"user": "a\x1b[2J"}, {"priority": 10}, {"gpu_count": 0}, {"jobs": ()}]
)
def test_report_with_a_value_out_of_range_is_refused(change):
    report = node(msgspec.structs.replace(group("ada"), **change))

    with pytest.raises(Malformed, match=r"at `\$\.report\.groups"):
        QUEUE.request.decode(QUEUE.request.encode(Envelope(Version(1, 2), None, report)))


@pytest.mark.parametrize(("ends", "held"), [(None, "n2"), (900.0, "n2"), (30.0, "n1")])
def test_wide_job_prefers_a_node_that_time_limits_will_free(ends, held):
    reports = {
        "n1": node(group("bob", gpus=4), size=4, running=[running("server", ends=ends)]),
        "n2": node(size=4, running=[running("ada", name, ends=60.0) for name in "abc"]),
    }

    assert [turn.node for turn in plan_queue(reports, FAIR).turns] == [held]


@pytest.mark.parametrize("resource", ["cpu_count", "memory_bytes"])
def test_jobs_start_until_a_resource_is_used_up(resource):
    busy = Allocation("a", "bob", 1, **{resource: 1})
    report = node(group("ada", count=9, **{resource: 1}), size=8, running=[busy], **{resource: 3})

    assert len(starts({"n1": report})) == 2


@pytest.mark.parametrize(
    ("own_size", "nodes", "chosen"), [(4, None, "n1"), (0, None, "n3"), (4, ("n2",), "n2")]
)
def test_job_starts_on_its_own_node_or_the_fullest_that_it_allows(own_size, nodes, chosen):
    reports = {
        "n1": node(group("ada", nodes=nodes), size=own_size),
        "n2": node(size=3),
        "n3": node(),
    }

    assert starts(reports) == [("ada", chosen)]


@pytest.mark.parametrize(("has_waited_long", "held"), [(False, "b"), (True, "bcde")])
def test_only_jobs_that_have_waited_long_hold_further_nodes(has_waited_long, held):
    wide = group("bob", gpus=2, count=9, nodes=tuple("bcdef"))
    wide = msgspec.structs.replace(wide, jobs=(WaitingJob("wide", 0.0, 4, has_waited_long),))
    reports = {name: node(running=[running(name)]) for name in "abcdef"} | {"z": node(wide, size=0)}

    assert "".join(turn.node for turn in plan_queue(reports, FAIR).turns) == held


def test_hold_counts_the_end_that_frees_the_last_missing_gpu():
    reports = {
        "n1": node(size=3, running=[running("a", ends=10.0), running("b", ends=900.0)]),
        "n2": node(size=3, running=[running("c", ends=50.0), running("d", ends=60.0)]),
        "n3": node(group("bob", gpus=3), size=0),
    }

    assert plan_queue(reports, FAIR).turns[0].node == "n2"


@pytest.mark.parametrize("has_arrived", [False, True])
def test_departed_job_is_neither_queued_nor_counted_twice(has_arrived):
    queued = group("ada")
    moved = running("ada", queued.key)
    reports = {
        "n1": node(queued, size=0, departures=(("n2", moved), ("unknown", running("bob")))),
        "n2": node(running=[moved] if has_arrived else []),
    }

    plan = plan_queue(reports, FAIR)

    assert (plan.turns, plan.held_gpus, plan.spare_gpus) == ((), {"ada": 1}, {"n2": 1})


def test_priority_stops_counting_once_its_job_has_started():
    groups = group("cy", priority=9), group("ada", priority=5), group("bob")

    order = starts({"n1": node(*groups, size=4, running=[running("ada")])})

    assert [user for user, _ in order] == ["cy", "ada", "bob"]


@pytest.mark.parametrize("size", [0, 1, 4])
def test_forecast_lets_users_take_turns_after_the_latest_start(size):
    groups = group("ada", count=2), group("bob", 10.0, count=2)
    reports = {"n1": node(*groups, size=size, last_starts=(("ada", 90.0), ("bob", 50.0)))}

    order = [(key[:3], index) for _, key, index in forecast_starts(reports, FAIR, 100.0)]

    assert order == [("bob", 0), ("ada", 0), ("bob", 1), ("ada", 1)]


def test_gpu_that_other_work_occupies_is_not_assigned():
    report = QueueReport(free_gpu_count=1, gpu_count=4, groups=(group("ada", count=4),))

    assert starts({"n1": report}) == [("ada", "n1")]


def test_listed_jobs_of_a_group_keep_their_own_ages():
    jobs = WaitingJob("first", 0.0, 4), WaitingJob("second", 20.0, 4)
    reports = {
        "n1": node(msgspec.structs.replace(group("ada"), jobs=jobs), group("bob", 10.0), size=3)
    }

    assert [user for user, _ in starts(reports, QueueRules(is_fair=False))] == ["ada", "bob", "ada"]


def test_job_in_transit_counts_as_the_latest_start():
    reports = {
        "n1": node(
            group("ada"),
            group("bob", 10.0),
            running=[Allocation("b", "bob", 1, 90.0)],
            last_starts=(("ada", 5.0), ("bob", 90.0)),
            departures=(("n2", running("ada")),),
        ),
        "n2": node(size=1),
    }

    assert starts(reports) == [("bob", "n1")]


def test_end_returns_what_a_start_has_taken():
    state = QueueState({"n1": node(group("ada"), running=[running("ada")])}, FAIR)

    started = state.start(next(state.take_turns()), 5.0)
    assert state.held_gpus == {"ada": 2}
    state.end("n1", started)

    assert (state.held_gpus, state.allocations) == ({"ada": 1}, {"n1": [running("ada")]})


@pytest.mark.parametrize(("age_hours", "held"), [(0.1, "n2"), (100, "n1")])
def test_hold_leaves_a_distant_limit_for_a_sweep_but_not_for_an_old_server(age_hours, held):
    now = 1e6
    unlimited = Allocation("b", "cy", 1, now - age_hours * 3600)
    reports = {
        "n1": node(group("bob", gpus=2), running=[Allocation("a", "ada", 1, now, now + 12 * 3600)]),
        "n2": node(running=[unlimited], last_starts=(("cy", now),)),
    }

    assert plan_queue(reports, FAIR).turns[0].node == held


@pytest.mark.parametrize(
    ("change", "ends", "allows_backfill", "count"),
    [
        ({}, 1000.0, True, 3),
        ({"cpu_count": 2}, 1000.0, True, 2),
        ({"run_seconds": 841.0}, 1000.0, True, 0),
        ({"run_seconds": None}, 1000.0, True, 0),
        ({"stop_seconds": None}, 1000.0, True, 0),
        ({}, None, True, 0),
        ({}, 1000.0, False, 0),
    ],
)
def test_held_gpus_go_only_to_jobs_that_leave_in_time(change, ends, allows_backfill, count):
    short = group("cy", 10.0, count=9, **{"run_seconds": 840.0, "stop_seconds": 30.0} | change)
    report = node(
        group("bob", gpus=4),
        short,
        size=4,
        cpu_count=4,
        running=[running("ada", ends=ends)],
        allows_backfill=allows_backfill,
    )

    plan = plan_queue({"n1": report}, FAIR, 100.0)

    assert [turn.is_backfill for turn in plan.turns if turn.is_start] == [True] * count
    assert not plan.spare_gpus


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(1, 3000)), min_size=1, max_size=8))
def test_later_jobs_never_delay_the_first_job_that_waits(sizes):
    groups = [
        group("ada", float(number), gpus=gpus, run_seconds=float(seconds), stop_seconds=0.0)
        for number, (gpus, seconds) in enumerate(sizes)
    ]

    def start_times(*, allows_backfill):
        report = node(*groups, size=4, allows_backfill=allows_backfill)
        forecast = forecast_starts({"n1": report}, FAIR, 10.0)
        return [forecast["n1", job.key, 0].at_seconds for job in groups]

    pairs = zip(start_times(allows_backfill=False), start_times(allows_backfill=True), strict=True)
    without, backfilled = next((pair for pair in pairs if pair[0] > 10.0), (0, 0))
    assert backfilled == without


def test_only_a_job_that_has_passed_a_wide_one_must_leave_for_it():
    earlier = Allocation("a", "ada", 1, 5.0, 1000.0)
    backfilled = Allocation("b", "cy", 1, 20.0, 300.0)
    wide = group("bob", 10.0, gpus=2)
    report = node(running=[earlier, backfilled])

    assert first_passed(backfilled, "n1", report, [wide]) == (1000.0, wide)
    assert first_passed(earlier, "n1", report, [wide]) is None
    assert first_passed(backfilled, "n1", report, [group("bob", 10.0)]) is None


def test_gpus_outside_the_queue_count_in_the_order_and_the_limit():
    rules = FAIR.after(QueueChange(limits={"gpu_count": 2}))
    report = node(group("ada", count=3), group("bob", 10.0), size=4, outside_gpus=(("ada", 1),))

    assert [user for user, _ in starts({"n1": report}, rules)] == ["bob", "ada"]
