"""Which runs a name, a pattern or `--me` stands for."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.sdk.jobs.job_runs import run_of
from esnode.sdk.jobs.run_selection import Recipe, Run, select_runs

DEFAULT_NAME = "python"


def run(label, submitted, ended=math.inf, result="ok", name="train"):
    """A label's letter is the run's command."""
    is_unfinished = ended == math.inf
    is_cancelled = result == "cancelled"
    return Run(label, name, submitted, ended, is_unfinished, result != "ok", is_cancelled)


def selected(*runs, skips_cancelled=True):
    def recipe_of(one):
        return Recipe(has_chosen_name=one.name != DEFAULT_NAME, work=one.id[0])

    selection = select_runs(runs, recipe_of, skips_cancelled=skips_cancelled)
    return " ".join(one.id for one in selection.runs)


FAILED = run("a1", 0, 10, "failed")
UNNAMED = FAILED._replace(name=DEFAULT_NAME)


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        pytest.param([FAILED, run("b", 60, 90)], "b", id="corrected under its name"),
        pytest.param([FAILED, run("b", 60)], "b", id="the correction still runs"),
        pytest.param([FAILED, run("b", 60, 70, "failed"), run("c", 71, 99)], "c", id="third try"),
        pytest.param([FAILED, run("b", 60, 90), run("c", 200)], "b c", id="next experiment"),
        pytest.param([FAILED, run("a2", 60, name="again")], "a2", id="repeated, another name"),
        pytest.param([FAILED, run("b", 60, name="other")], "a1 b", id="unrelated"),
        pytest.param([UNNAMED, run("b", 60, name=DEFAULT_NAME)], "a1 b", id="default name"),
        pytest.param([UNNAMED, run("a2", 60, name=DEFAULT_NAME)], "a2", id="unnamed, repeated"),
        pytest.param([FAILED, run("a2", 9, 90)], "a1 a2", id="overlap"),
        pytest.param([FAILED, run("b", 1, 90), run("c", 60)], "a1 b c", id="sweep"),
        pytest.param([FAILED, run("b", 30, 90), run("c", 60)], "a1 b c", id="slow sweep"),
        pytest.param([FAILED, run("b", 11, 11.2), run("c", 11.4)], "a1 b c", id="instant runs"),
        pytest.param([FAILED, run("b", 1, 90), run("a2", 60)], "b a2", id="sweep's run repeated"),
        pytest.param([FAILED, run("b", 60, 70, "cancelled")], "a1", id="cancelled correction"),
        pytest.param([FAILED, run("b", 3610, name="other")], "a1 b", id="within an hour"),
        pytest.param([FAILED, run("b", 3611, name="other")], "b", id="old"),
        pytest.param([FAILED], "a1", id="the latest run is never old"),
        pytest.param([FAILED, run("b", 5), run("c", 9000)], "a1 b c", id="first awaited counts"),
    ],
)
def test_failure_counts_unless_it_is_corrected_or_old(runs, expected):
    assert selected(*runs) == expected


def test_only_a_name_covers_a_cancelled_run():
    runs = run("a", 0, 10, "cancelled"), run("b", 1)

    assert (selected(*runs), selected(*runs, skips_cancelled=False)) == ("b", "a b")


def test_cancelled_run_is_corrected_while_it_still_stops():
    stopping = run("a", 0, 10, "cancelled")._replace(is_unfinished=True)

    assert selected(stopping, run("b", 11), skips_cancelled=False) == "b"


def test_failure_whose_recipe_is_unknown_counts():
    runs = [FAILED, run("a2", 60)]

    assert select_runs(runs, lambda _: None, skips_cancelled=True).runs == runs


@pytest.mark.parametrize(("second", "expected"), [(10, "a1 b"), (11, "b")])
def test_submission_in_the_second_of_an_end_may_have_overlapped(second, expected):
    """A backup gives no fractions of a second."""
    times = {"submitted_at": "2027-01-01T00:00:00Z", "ended_at": "2027-01-01T00:00:10Z"}
    failed = {"id": "a1", "name": "train", "state": "failed", **times}
    later = {"id": "b", "name": "train", "state": "running"}
    later["submitted_at"] = f"2027-01-01T00:00:{second}Z"

    runs = run_of(failed, is_unfinished=False), run_of(later, is_unfinished=True)

    assert selected(*runs) == expected


DRAWN_RUN = st.tuples(
    st.sampled_from("ab"),
    st.integers(0, 100),
    st.integers(1, 50) | st.just(math.inf),
    st.booleans(),
)


@given(st.lists(DRAWN_RUN, max_size=6))
def test_no_run_is_left_out_without_a_later_submission(drawn):
    runs = [
        run(f"{work}{index}", at, at + seconds, "failed" if fails and seconds < math.inf else "ok")
        for index, (work, at, seconds, fails) in enumerate(drawn)
    ]

    kept = selected(*runs).split()

    for left_out in (one for one in runs if one.id not in kept):
        assert left_out.is_unsuccessful
        assert any(one.submitted_seconds > left_out.ended_seconds for one in runs if one.id in kept)
