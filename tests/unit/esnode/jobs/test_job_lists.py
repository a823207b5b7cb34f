"""The job list that a node sends to its peers, and the merged list of the cluster."""

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import replace
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import (
    RESPONSE_BYTES_MAX,
    JobListRequest,
    ListedJob,
    describe_listed,
    listed,
    merge_job_lists,
)
from esnode.jobs.document import JobView, summarize
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.state import JobTable
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.builders.job_records import JOB, NOW, OTHER, ended, handed, starting, submitted
from tests.support.harness.jobs.listed_cluster import JobsOnly, ListedCluster

THIRD = JobId("01jd0000000000000000000002")


def views(*records: object, **more: object) -> list[JobView]:
    return [JobView(job=job, **more) for job in JobTable(records)]  # type: ignore[arg-type]


def select(records, *, is_all):
    lister = JobLister(work=JobsOnly(records), peers=None, clock=None)
    return lister.own_jobs(JobListRequest(is_all))


def one(**more: object) -> ListedJob:
    (view,) = views(submitted())
    return replace(listed(view), **more)  # type: ignore[arg-type]


def test_job_list_contains_only_public_fields() -> None:
    (view,) = views(submitted(), starting(), waits=("needs 2 GPUs",))

    reported = describe_listed(listed(view))

    assert reported.pop("why") == "needs 2 GPUs"
    for key in ("speed_ratio", "limited_by", "unused_gpu_count", "unused_seconds"):
        assert reported.pop(key) is None
    shown = summarize(view)
    assert reported == {key: shown[key] for key in reported}
    assert "true" not in repr(reported)  # its command


def test_job_list_round_trips() -> None:
    reported = [one(), one(priority=None, gpu_count=None, started_unix_seconds=int(NOW))]

    assert decode_job_list(encode_job_list(reported, 7)) == (reported, 7)


def test_running_jobs_come_first_and_ended_jobs_only_on_request() -> None:
    known = (submitted(), starting(), ended(), submitted(OTHER), submitted(THIRD), starting(THIRD))

    assert [reported.job for reported in select(known, is_all=False).jobs] == [THIRD, OTHER]
    assert [reported.job for reported in select(known, is_all=True).jobs] == [THIRD, OTHER, JOB]


def test_jobs_omitted_from_a_full_response_are_counted() -> None:
    cluster = ListedCluster(1)
    for _ in range(500):
        cluster.add("n1", "ticker", reason="ü" * 300)

    listing = cluster.listers["n1"].own_jobs(JobListRequest(is_all=False))

    assert len(encode_job_list(listing.jobs, listing.more_count)) <= RESPONSE_BYTES_MAX + 100
    assert len(listing.jobs) > 50
    assert len(listing.jobs) + listing.more_count == 500
    assert listing.more_waiting_count == listing.more_count


def test_migrating_job_is_listed_once_at_its_current_node() -> None:
    (given,) = views(submitted(), handed())
    source = listed(given)
    destination = one(epoch=source.epoch)
    before = one(epoch=source.epoch - 1, phase="running")

    assert merge_job_lists({"n1": [source], "n2": [destination]}) == [("n2", destination)]
    assert merge_job_lists({"n2": [destination], "n1": [source]}) == [("n2", destination)]
    assert merge_job_lists({"n1": [source]}) == [("n1", source)]
    assert merge_job_lists({"n2": [destination], "n1": [before]}) == [("n2", destination)]


@pytest.mark.parametrize(
    "document",
    [
        pytest.param((2, (), 0), id="another-format"),
        pytest.param((1, ("job",), 0), id="no-row"),
        pytest.param((1, (), -1), id="less-than-none"),
        pytest.param(
            (1, ((JOB, 1, "running", "running", "a", "b", "", 4, 1, 2**60, None, None),), 0),
            id="a-time-that-is-no-date",
        ),
        pytest.param(
            (1, ((JOB, 1, "running", "running", "a", "b", "", True, 1, 5, None, None),), 0),
            id="a-truth-for-a-number",
        ),
    ],
)
def test_malformed_job_list_is_rejected(document: tuple[object, ...]) -> None:
    with pytest.raises(Malformed):
        decode_job_list(encode_document(document))  # type: ignore[arg-type]


@pytest.mark.parametrize(("watts", "percent"), [(812, 64), (812, None), (None, 100), (None, None)])
def test_job_list_carries_watts_and_speed(watts: int | None, percent: int | None) -> None:
    (view,) = views(submitted(), starting())
    job = replace(listed(view), power_watts=watts, speed_percent=percent, gpu_uuids=())

    assert decode_job_list(encode_job_list([job], 0)) == ([job], 0)


def test_running_jobs_reason_names_its_own_power_limit() -> None:
    (view,) = views(submitted(), starting(), power_limit_status="own power limit 250 W per GPU")
    assert listed(view).why == "own power limit 250 W per GPU"


def test_long_reason_is_cut_between_words() -> None:
    (view,) = views(submitted(), waits=("GPU-ce12ce12 " * 40,))
    assert listed(view).why.endswith(" GPU-ce12ce12...")


def test_long_reason_keeps_whole_clauses() -> None:
    (view,) = views(submitted(), waits=("; ".join(["n1 needs 1 GPU, and 0 of 8 are free"] * 40),))
    assert listed(view).why.endswith("0 of 8 are free; ...")
