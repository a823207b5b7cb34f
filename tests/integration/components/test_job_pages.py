"""Each list of the web view agrees with the nodes' own records, however many jobs they have."""

import html
import re

import pytest

from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.jobs.model.time_limits import time_limit_reason
from esnode.model.job_states import Phase
from tests.support.harness.jobs.listed_cluster import ListedCluster
from tests.support.harness.views.web_pages import visible_text

SWEEP_COUNT = 1000
OVER_SHARE = "used 9 GiB of a shared GPU that was short of memory, but declared 4 GiB"


@pytest.fixture
def cluster():
    """Two sweeps on two nodes: one waits, and one has ended with two failures."""
    cluster = ListedCluster()
    cluster.add("n2", "crashed-long-ago", "bob", "failed", exit_code=2)
    for number in range(SWEEP_COUNT):
        node = ("n1", "n2")[number % 2]
        cluster.add(node, f"lr-{number}")
        is_failed = number in (3, 500)
        state = "failed" if is_failed else "succeeded"
        cluster.add(node, f"seed-{number}", "bob", state, exit_code=int(is_failed))
    for name in ("prepare", "summary"):
        cluster.add("n2", name)
    cluster.add("n2", "serve", "eve", "running")
    cluster.add("n2", "too-long", "eve", "stopped", time_limit_reason(60))
    cluster.add("n2", "too-large", "eve", "stopped", OVER_SHARE)
    cluster.add("n2", "paused", "eve", "stopped", "stopped (eve)")
    return cluster


def job_ids(markup):
    return re.findall(r'<th scope="row"><a href="\?job=(\w+)', markup)


def names(markup):
    return re.findall(r'<th scope="row"><a href="\?job=\w+">([^<]*)', markup)


async def pages(cluster, query, **options):
    """Yield a list's pages, by following its links as a reader would."""
    while query:
        markup = await cluster.html(query, **options)
        yield markup
        link = re.search(r'href="\?([^"]*)">Next page<', markup)
        query = link and html.unescape(link[1])


async def listed_ids(cluster, query, **options):
    return [job async for page in pages(cluster, query, **options) for job in job_ids(page)]


@pytest.mark.parametrize("hides_names", [False, True])
@pytest.mark.parametrize(("show", "phase"), [("waiting", Phase.QUEUED), ("ended", Phase.ENDED)])
async def test_pages_reach_every_job_once_and_in_order(cluster, show, phase, hides_names):
    found = await listed_ids(cluster, f"view=jobs&show={show}", hides_names=hides_names)

    recorded = sorted(job.id for job in cluster.records() if job.phase is phase)
    assert found == (recorded if show == "waiting" else recorded[::-1])


async def test_sweep_is_one_row_with_a_true_count_beside_every_other_job(cluster):
    markup = await cluster.html("view=jobs")

    assert names(markup) == [
        *("serve", "lr-0", "prepare", "summary", "paused", "too-large", "too-long"),
        *("seed-999", "seed-500", "seed-3", "crashed-long-ago"),
    ]
    text = visible_text(markup)
    assert all(part in text for part in ("Waiting 1,002", "Ended 1,004"))
    assert all(part in text for part in ("lr-0 and 999 more", "seed-999 and 997 more"))
    assert cluster.requests_count == 1


async def test_users_page_has_their_sweep_and_their_other_jobs(cluster):
    assert names(await cluster.html("view=jobs&user=ada")) == ["lr-0", "prepare", "summary"]


async def test_folded_row_leads_to_all_its_jobs_and_keeps_its_id(cluster, autojump_clock):
    markup = await cluster.html("view=jobs")
    link = html.unescape(re.search(r'href="\?([^"]*)">and 999 more', markup)[1])
    assert len(await listed_ids(cluster, link)) == SWEEP_COUNT

    first = job_ids(markup)[1]
    cluster.work["n1"].positions[first] = 5000
    autojump_clock.jump(60)
    later = await cluster.html("view=jobs")

    assert job_ids(later)[1] != first
    assert re.search(r'<tr id="waiting-sweep-\w+"', markup)[0] in later


@pytest.mark.parametrize("hides_names", [False, True])
async def test_failed_filter_has_every_failure_and_nothing_above_it(cluster, hides_names):
    markup = await cluster.html("view=jobs&show=failed", hides_names=hides_names)

    by_name = {job.name: job.id for job in cluster.records()}
    failed = ("too-large", "too-long", "seed-500", "seed-3", "crashed-long-ago")
    assert job_ids(markup) == [by_name[name] for name in failed]
    assert "Ended with code 2" in visible_text(markup) or not hides_names


@pytest.mark.parametrize(
    ("search", "expected"),
    [
        ("SUMM", ["summary"]),
        ("seed-[10-12]", ["seed-12", "seed-11", "seed-10"]),
        ("lr-777", ["lr-777"]),
        ('"><script>alert(1)</script>%26state=running', []),
    ],
)
async def test_search_finds_a_job_by_its_name_and_stays_text(cluster, search, expected):
    markup = await cluster.html(f"view=jobs&name={search}")

    assert names(markup) == expected
    assert "<script>alert" not in markup


@pytest.mark.parametrize("query", ["user=bob", "name=seed", "fold=1", "user=a,bob&name=x"])
async def test_no_answer_depends_on_a_name_that_is_hidden(cluster, query):
    plain = await cluster.document("all=1&limit=50", hides_names=True)

    assert await cluster.document(f"all=1&limit=50&{query}", hides_names=True) == plain
    assert not re.search("bob|seed|eve", str(plain))


async def test_cursor_holds_no_name_of_a_pod_and_splits_no_equal_times():
    cluster = ListedCluster()
    unknown = dict.fromkeys(("priority", "gpu_count", "submitted_unix_seconds"))
    pods = [
        ListedJob(
            **unknown,
            job=f"team/secret-{number}",
            name=f"secret-{number}",
            epoch=1,
            phase="ended",
            state="succeeded",
            user="team",
            why="",
            started_unix_seconds=None,
            ended_unix_seconds=100 + number // 3,
            scheduler="kubernetes",
        )
        for number in range(9)
    ]
    cluster.listers["n2"].attach_scheduler(lambda is_all: pods)
    counts, cursor = [], ""
    while cursor is not None:
        document = await cluster.document(f"all=1&limit=2&cursor={cursor}", hides_names=True)
        assert "secret" not in str(document)
        counts.append(len(document["jobs"]))
        cursor = document["parts"][-1]["next_cursor"]

    assert counts == [3, 3, 3]


async def test_list_without_a_limit_is_complete(cluster):
    document = await cluster.document("all=1")

    assert sorted(job["id"] for job in document["jobs"]) == sorted(j.id for j in cluster.records())
    assert [node["more_count"] for node in document["nodes"]] == [0, 0]


async def test_page_of_long_rows_takes_further_requests_and_misses_no_job():
    cluster = ListedCluster()
    for number in range(250):
        cluster.add("n2", f"wait-{number}", reason="ü" * 300)
    ended = cluster.add("n2", "old", state="succeeded")

    document = await cluster.document("all=1&limit=100")

    expected = [f"wait-{number}" for number in range(100)]
    assert [job["name"] for job in document["jobs"][:-1]] == expected
    assert document["jobs"][-1]["id"] == ended
    assert [part["job_count"] for part in document["parts"]] == [0, 250, 1]
    assert cluster.requests_count <= 3


async def test_silent_nodes_jobs_are_filtered_from_their_backups_and_counts_are_bounds(cluster):
    cluster.silence("n2")

    found = await listed_ids(cluster, "view=jobs&show=waiting&user=ada")
    text = visible_text(await cluster.html("view=jobs&show=waiting&name=summary"))

    assert sorted(found) == sorted(job.id for job in cluster.records() if job.owner.user == "ada")
    assert all(part in text for part in ("Waiting at least 1", "Jobs of n2 are listed from their"))


async def test_older_agents_reply_is_filtered_here_and_named_if_it_was_cut(cluster):
    cluster.older.add("n2")

    everyone, of_eve = [await cluster.html(f"view=jobs&show=failed&user={u}") for u in ("", "eve")]

    assert names(everyone) == ["seed-500"]
    assert "Failed at least 1" in visible_text(everyone)
    assert "which its older agent can neither list nor filter" in visible_text(everyone)
    assert names(of_eve) == ["too-large", "too-long"]
    assert "older agent" not in of_eve


async def test_nodes_page_has_only_its_own_jobs_and_notes(cluster):
    cluster.silence("n2")

    text = visible_text(await cluster.html("node=n1"))

    assert all(part in text for part in ("Jobs 500", "lr-0 and 499 more"))
    assert "of n2 are" not in text


async def test_job_beyond_the_first_page_has_its_own_page(cluster):
    job = next(job for job in cluster.records() if job.name == "seed-7")

    assert "<h1>seed-7</h1>" in await cluster.html(f"job={job.id[-8:]}")


async def test_filters_need_no_further_parameter_and_no_exact_spelling(cluster):
    async def names(query):
        return {job["name"] for job in (await cluster.document(query))["jobs"]}

    assert "crashed-long-ago" in await names("part=ended")
    assert "crashed-long-ago" in await names("state=FAILED")
    assert await names("state=waiting&name=%20prepare%20") == {"prepare"}


async def test_folded_row_names_no_node_because_its_jobs_ran_on_several(cluster):
    row = re.search(
        r'<tr id="ended-(?:(?!</tr>).)* more</a>.*?</tr>', await cluster.html("view=jobs"), re.S
    )

    assert not re.search(r"\bn[12]\b", visible_text(row[0]))


@pytest.mark.parametrize(
    "query",
    ["cursor=9.1.a", "limit=0", "limit=x", "part=done", "state=faild", "cursor=1.1.a&fold=1"],
)
async def test_bad_query_gets_one_error_that_names_its_key(query):
    error = (await ListedCluster().document(query))["error"]

    assert error.startswith(query.partition("=")[0] + ": ")


async def test_repeated_state_keys_add_up(cluster):
    repeated = await cluster.document("state=failed&state=queued")

    assert {job["state"] for job in repeated["jobs"]} == {"failed", "queued"}


async def test_unknown_node_is_an_error_and_an_idle_node_is_not():
    cluster = ListedCluster()

    assert "no node named 'n9'" in (await cluster.document("node=n9"))["error"]
    assert (await cluster.document("node=n2"))["jobs"] == []


async def test_search_finds_a_job_by_its_id(cluster):
    job = next(job for job in cluster.records() if job.name == "seed-7")

    for text in (job.id, job.id[-8:]):
        found = (await cluster.document(f"all=1&name={text}"))["jobs"]
        assert [row["id"] for row in found] == [job.id]


async def test_previous_links_lead_back_through_the_same_pages(cluster):
    def query_of(markup, label):
        return html.unescape(re.search(rf'href="\?([^"]*)">{label} page<', markup)[1])

    def rows(markup):
        return re.findall(r'<tr id="(ended-[^"]*)"', markup)

    first = await cluster.html("view=jobs&show=ended")
    second = await cluster.html(query_of(first, "Next"))
    third = await cluster.html(query_of(second, "Next"))
    second_again = await cluster.html(query_of(third, "Previous"))
    first_again = await cluster.html(query_of(second_again, "Previous"))

    assert rows(second_again) == rows(second) != rows(first) == rows(first_again)
    assert "Previous page" not in first_again
