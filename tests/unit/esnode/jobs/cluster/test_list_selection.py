"""In job lists, the waiting or ended jobs of one parameter sweep share one row."""

from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.cluster.queries.listing_wire import LAST_RANK, JobListRequest, Position
from tests.support.harness.jobs.listed_cluster import ListedCluster


def rows(cluster):
    listing = cluster.listers["n1"].own_jobs(JobListRequest(is_all=True, is_folded=True))
    return [(job.name, job.sweep_count) for job in listing.jobs]


def test_only_one_users_jobs_of_one_name_and_state_are_folded():
    cluster = ListedCluster(1)
    kinds = [("ada", "sweep", "running")] * 4 + [("ada", "sweep", "queued")] * 100
    kinds += [("bob", "sweep", "queued")] * 3 + [("ada", "thesis", "queued")]
    for at, (user, name, state) in enumerate(kinds):
        cluster.add("n1", f"{name}-{at}", user, state)

    assert [count for _, count in rows(cluster)] == [None] * 4 + [100] + [None] * 4


def test_names_that_differ_in_a_word_are_no_sweep():
    cluster = ListedCluster(1)
    tasks = [f"llama3-{task}" for task in ("eval", "finetune", "export", "serve")]
    for name in (*tasks, *(f"lr-{rate}" for rate in ("0.1", "0.03", "1e-3", "1"))):
        cluster.add("n1", name)

    assert rows(cluster) == [*((name, None) for name in tasks), ("lr-0.1", 4)]


def test_jobs_with_different_exit_codes_have_their_own_rows():
    cluster = ListedCluster(1)
    for at, code in enumerate((1, 2, 1, 1, 137, 1)):
        cluster.add("n1", f"run-{at}", state="failed", exit_code=code)

    assert rows(cluster) == [("run-5", 4), ("run-4", None), ("run-1", None)]


@given(st.integers(0, 2), st.integers(0, LAST_RANK), st.text("0123456789abcxyz", max_size=26))
def test_cursor_gives_its_position_back(part, rank, job):
    position = Position(part, rank, job)

    assert Position.parse(position.cursor) == position


@given(st.text("0123456789.a-٣ \n", max_size=20))
def test_any_text_is_a_valid_position_or_none(text):
    position = Position.parse(text)

    assert position is None or (position.part <= 2 and position.rank <= LAST_RANK)
