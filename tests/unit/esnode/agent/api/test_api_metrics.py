"""`/metrics`: content negotiation, metric selection and errors, tested without a server."""

import gzip
import weakref

import pytest
import trio
from trio.testing import MockClock

from esnode.agent.api.metrics import with_metrics
from esnode.agent.api.negotiate import MAXIMUM_QUERY_BYTES, wants_gzip, wants_openmetrics
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.telemetry.metrics import GROUPS, METRICS, OPENMETRICS, TEXT, Selection
from tests.support.builders.boards import board_with, post, scrape
from tests.support.builders.expositions import samples_of

PROMETHEUS = (
    "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,"
    "application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=1.0.0;q=0.3,"
    "text/plain;version=0.0.4;q=0.2,*/*;q=0.1"
)
"""The Accept header of Prometheus 3."""


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        pytest.param("", False, id="nothing-said"),
        pytest.param("*/*", False, id="curl"),
        pytest.param("text/plain", False, id="text"),
        pytest.param(PROMETHEUS, True, id="prometheus"),
        pytest.param("application/openmetrics-text", True, id="openmetrics"),
        pytest.param("Application/OpenMetrics-Text; version=1.0.0", True, id="in-any-case"),
        pytest.param(
            "application/openmetrics-text;q=0.2, text/plain;q=0.5", False, id="rather-text"
        ),
        pytest.param("application/openmetrics-text;q=0", False, id="refused"),
        pytest.param("application/openmetrics-text; q=0.5, */*;q=0.5", True, id="as-well"),
        pytest.param("application/openmetrics-text;q=high", False, id="not-a-quality"),
        pytest.param("application/openmetrics-text;q=nan", False, id="not-any-number"),
        pytest.param(",;,=", False, id="nonsense"),
        pytest.param("application/json", False, id="a-format-that-is-not-served"),
    ],
)
def test_openmetrics_is_served_when_preferred(accept: str, expected: bool) -> None:
    assert wants_openmetrics(accept) is expected


@pytest.mark.parametrize(
    ("encoding", "expected"),
    [
        pytest.param("", False, id="nothing-said"),
        pytest.param("gzip", True, id="gzip"),
        pytest.param("deflate, GZIP;q=0.5", True, id="in-any-case-and-place"),
        pytest.param("gzip;q=0", False, id="refused"),
        pytest.param("*", True, id="anything"),
        pytest.param("*;q=0, gzip", True, id="nothing-but-gzip"),
        pytest.param("gzip;q=0, *", False, id="anything-but-gzip"),
        pytest.param("br, zstd", False, id="others"),
    ],
)
def test_gzip_is_served_when_accepted(encoding: str, expected: bool) -> None:
    assert wants_gzip(encoding) is expected


async def test_a_scrape_is_the_body_of_the_latest_tick() -> None:
    board = board_with(1)

    answer = await scrape(board)

    assert answer.status == 200
    assert answer.headers["content-type"] == TEXT
    assert answer.headers["content-length"] == str(len(answer.body))
    assert answer.headers["vary"] == "accept, accept-encoding"
    assert "content-encoding" not in answer.headers
    assert board.latest is not None
    assert answer.body == board.latest.exposition.body()


async def test_retained_event_releases_its_metrics_body() -> None:
    board = board_with(1)
    body = weakref.ref(board.latest.exposition) if board.latest else None

    post(board, 2)

    assert body is not None
    assert body() is None


async def test_a_scrape_can_be_openmetrics_and_gzip_with_headers_in_several_lines() -> None:
    board = board_with(1)

    answer = await scrape(
        board,
        headers=(
            ("accept", "text/plain;q=0.1"),
            ("accept", "application/openmetrics-text"),
            ("accept-encoding", "br"),
            ("accept-encoding", "gzip"),
        ),
    )

    assert answer.headers["content-type"] == OPENMETRICS
    assert answer.headers["content-encoding"] == "gzip"
    body = gzip.decompress(answer.body).decode()
    assert samples_of(body, is_openmetrics=True)


async def test_head_has_the_headers_of_get_and_no_body() -> None:
    board = board_with(1)

    get, head = await scrape(board), await scrape(board, method="HEAD")

    assert head.headers == get.headers
    assert head.body == b""


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "PATCH"])
async def test_other_methods_get_the_list_of_allowed_methods(method: str) -> None:
    answer = await scrape(board_with(1), method=method)

    assert (answer.status, answer.headers["allow"]) == (405, "GET, HEAD")
    assert answer.body == b"only GET and HEAD\n"


@pytest.mark.parametrize(
    ("query", "groups"),
    [
        pytest.param("collect[]=gpu", {"esnode_gpu", "esnode_gpus"}, id="one"),
        pytest.param("collect%5B%5D=gpu", {"esnode_gpu", "esnode_gpus"}, id="escaped"),
        pytest.param(
            "collect[]=gpu&collect[]=numa", {"esnode_gpu", "esnode_gpus", "esnode_numa"}, id="two"
        ),
        pytest.param(
            "collect[]=gpu&profile=gpu-only", {"esnode_gpu", "esnode_gpus"}, id="with-profile"
        ),
    ],
)
async def test_a_query_chooses_collectors(query: str, groups: set[str]) -> None:
    answer = await scrape(board_with(1), query)

    samples = samples_of(answer.body.decode())
    assert {"_".join(name.split("_")[:2]) for name, _ in samples} == groups


async def test_a_query_leaves_collectors_out_in_every_format() -> None:
    board = board_with(1)
    whole = samples_of((await scrape(board)).body.decode())
    group_of = {metric.name: metric.group for metric in METRICS}
    wanted = {key for key in whole if group_of.get(key[0]) not in ("gpu", "cluster")}

    text = await scrape(board, "exclude[]=gpu&exclude[]=cluster")
    packed = await scrape(
        board,
        "exclude[]=cluster&exclude[]=gpu",
        headers=(("accept", "application/openmetrics-text"), ("accept-encoding", "gzip")),
    )

    assert set(samples_of(text.body.decode())) == wanted
    body = gzip.decompress(packed.body).decode()
    assert set(samples_of(body, is_openmetrics=True)) == wanted


async def test_scrapes_of_one_selection_share_its_body() -> None:
    board = board_with(1)
    gpus = Selection(groups=frozenset({"gpu"}))

    await scrape(board, "collect[]=gpu")

    assert board.latest is not None
    kept = board.latest.exposition
    assert kept.body(selection=gpus) is kept.body(selection=gpus)
    others = frozenset(GROUPS) - {"gpu"}
    await scrape(board, "&".join(f"exclude[]={name}" for name in sorted(others)))
    assert len(kept._bodies) == 1


async def test_empty_selection_gives_an_empty_body() -> None:
    answer = await scrape(board_with(1), "collect[]=cpu&profile=gpu-only")

    assert (answer.status, answer.body) == (200, b"")


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        pytest.param(
            "collect[]=gpus",
            f"collect[]='gpus': no such collector; one of {', '.join(GROUPS)}",
            id="unknown-collector",
        ),
        pytest.param(
            "profile=all",
            "profile='all': no such profile; one of full, basic, gpu-only, power-only",
            id="unknown-profile",
        ),
        pytest.param(
            "collect=gpu",
            "unknown parameter 'collect'; use collect[]=NAME, exclude[]=NAME or profile=NAME",
            id="unknown-parameter",
        ),
        pytest.param(
            "exclude[]=gpus",
            f"exclude[]='gpus': no such collector; one of {', '.join(GROUPS)}",
            id="unknown-collector-to-leave-out",
        ),
        pytest.param(
            "collect[]=cpu&exclude[]=gpu",
            "collect[] and exclude[] cannot be combined; use one of them",
            id="wanted-and-unwanted",
        ),
        pytest.param("collect[]", "the query is not NAME=VALUE pairs", id="no-value"),
        pytest.param(
            "a=\N{BLACK SMILING FACE}", "the query is not NAME=VALUE pairs", id="not-ascii"
        ),
        pytest.param(
            "collect[]=a%0Ab",
            f"collect[]='a\\nb': no such collector; one of {', '.join(GROUPS)}",
            id="a-new-line-is-not-passed-on",
        ),
        pytest.param(
            "a=" + "b" * MAXIMUM_QUERY_BYTES,
            f"the query is longer than {MAXIMUM_QUERY_BYTES} bytes",
            id="too-long",
        ),
    ],
)
async def test_invalid_query_gives_one_line_error(query: str, expected: str) -> None:
    answer = await scrape(board_with(1), query)

    assert answer.status == 400
    assert answer.body.decode() == f"{expected}\n"
    assert answer.headers["content-type"] == "text/plain; charset=utf-8"


async def test_a_scrape_before_the_first_tick_waits_for_it(autojump_clock: MockClock) -> None:
    board = SnapshotCache(run_id="run1")
    answers: list[int] = []

    async def ask() -> None:
        answers.append((await scrape(board)).status)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.sleep(0.1)
        assert answers == []
        post(board, 1)

    assert answers == [200]


async def test_a_scrape_of_an_agent_that_ends_before_its_first_tick_is_refused() -> None:
    board = SnapshotCache(run_id="run1")
    board.close()

    answer = await scrape(board)

    assert (answer.status, answer.body) == (503, b"the agent is stopping\n")


async def test_other_paths_go_to_the_wrapped_app() -> None:
    asked: list[str] = []

    async def rest(scope, receive, send) -> None:  # type: ignore[no-untyped-def]
        asked.append(scope["path"])
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    front = with_metrics(board_with(1), rest)

    statuses = [
        (await scrape(board_with(1), application=front, path=path)).status
        for path in ("/metrics", "/metrics/", "/status")
    ]

    assert statuses == [200, 204, 204]
    assert asked == ["/metrics/", "/status"]
