"""Before a job is stopped for a migration, esnode checks that the destination can see its
checkpoint.

These tests use real directories, and the real process that inspects them.
"""

import json
import os
import tempfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from esnode.base.inputs.errors import BadValue
from esnode.cli.jobs.submit.options import apply_options
from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.migration import preflight, storage_probe
from esnode.jobs.migration.outbound import NoCheckpoint
from esnode.jobs.migration.preflight import PREFLIGHT, PreflightServer
from esnode.jobs.model.spec_values import parse_checkpoint_path
from tests.support.builders.calls import answered
from tests.support.builders.checkpoint_trees import DESTINATION, make_tree
from tests.support.harness.agent.agents import needs_root
from tests.support.harness.jobs.checkpoint_nodes import CURRENT_USER, NOBODY, Node, Wire, read


class Destination:
    """A destination whose view of the storage can differ from the source."""

    def __init__(self):
        self.server = PreflightServer(self)
        self.refusal = ""
        self.hidden = None
        """A path that the destination does not see."""
        self.hidden_count = 1000
        self.on_marker = lambda: None

    async def preflight(self, source, work):
        return self.refusal

    async def answer(self, peer, request):
        if not request.marker:
            return await self.server.answer(peer, request)
        self.on_marker()
        if self.hidden is None or not self.hidden_count:
            return await self.server.answer(peer, request)
        self.hidden_count -= 1
        renamed = self.hidden.rename(f"{self.hidden}.hidden")
        try:
            return await self.server.answer(peer, request)
        finally:
            renamed.rename(self.hidden)


@pytest.fixture
def destination(monkeypatch):
    monkeypatch.setattr(preflight, "RETRY_SECONDS", 0.0)
    return Destination()


@pytest.fixture
def source(tmp_path, destination):
    return Node(tmp_path / "state", wire=Wire(preflight=destination))


@pytest.fixture
def shared(tmp_path):
    return make_tree(tmp_path / "shared", {"out/weights": b"41"})


def start(node, workdir, path="out", owner=CURRENT_USER):
    spec = {"workdir": str(workdir), "checkpoint": {"class": "app", "shared": True, "path": path}}
    return node.start(node.take_in(spec, owner=owner))


@pytest.mark.parametrize("path", ["out", "linked", "not/yet", "{}/out", "{}/not/yet"])
async def test_shared_directory_is_accepted_unhashed_and_left_unchanged(source, shared, path):
    (shared / "linked").symlink_to(shared / "out")
    (shared / "out/latest").symlink_to(shared / "out/weights")
    (shared / "out/dangling").symlink_to(shared / "gone")
    (shared / "out/loop").symlink_to(".")
    os.mkfifo(shared / "out/pipe")
    before = sorted(shared.rglob("*"))
    job = start(source, shared, path.format(shared))

    await source.sender.prepare(job, DESTINATION)

    assert await source.offer(job) is None
    assert sorted(shared.rglob("*")) == before


async def test_unshared_directory_is_refused_before_the_stop(source, destination, shared):
    destination.hidden = shared / "out"

    with pytest.raises(NoCheckpoint, match="out is not on storage that both nodes share"):
        await source.sender.prepare(start(source, shared), DESTINATION)

    assert os.listdir(shared / "out") == ["weights"]


async def test_link_to_local_storage_is_refused_unless_it_is_a_log(source, destination, shared):
    local = make_tree(shared.parent / "local", {"core.log": b"x", "steps/last.ckpt": b"41"})
    destination.hidden = local
    job = start(source, shared)

    (shared / "out/debug-core.log").symlink_to(local / "core.log")
    assert await source.sender.refusal_reason(job, DESTINATION) == ""
    assert await source.offer(job) is None

    (shared / "out/steps").symlink_to(local / "steps")
    assert "steps/last.ckpt is missing" in await source.sender.refusal_reason(job, DESTINATION)


async def test_file_that_appears_late_is_awaited(source, destination, shared):
    destination.hidden = shared / "out/weights"
    destination.hidden_count = 3

    assert await source.offer(start(source, shared)) is None
    assert destination.hidden_count == 0


async def test_file_that_never_appears_fails_the_move(source, destination, shared, monkeypatch):
    monkeypatch.setattr(preflight, "VISIBLE_SECONDS", 0.0)
    destination.hidden = shared / "out/weights"

    with pytest.raises(NoCheckpoint, match="weights is missing or differs"):
        await source.offer(start(source, shared))


async def test_file_that_another_program_writes_is_ignored(source, destination, shared):
    with (shared / "out/other-job.txt").open("ab", buffering=0) as file:
        destination.on_marker = lambda: file.write(b"line\n")

        assert await source.offer(start(source, shared)) is None


def test_probe_reports_a_different_size(shared):
    (shared / f"{storage_probe.MARKER_PREFIX}a").touch()
    request = {"directory": str(shared), "marker": "a", "sizes": {"out/weights": 3}}

    assert storage_probe.compare(request) == {"differing": ["out/weights"]}


def test_many_files_fit_in_one_request(shared):
    make_tree(shared / "many", {f"{'é' * 100}{number}": b"" for number in range(400)})
    files = list(storage_probe.walk(str(shared)))

    listing = list(storage_probe.describe_files(str(shared), files))

    assert 20_000 < len(json.dumps(listing)) < 32_000


async def test_refused_user_gets_no_probe_on_the_destination(destination):
    destination.refusal = "rejects remote jobs"
    body = json.dumps({"work": "not decoded", "marker": "0" * 32}).encode()

    answer = await answered(PREFLIGHT, destination.server.answer, body, DESTINATION)

    assert json.loads(answer)["refusal"] == "rejects remote jobs"


@pytest.mark.parametrize("body", [b"", b"[]", b'{"work":"\xff"}', b'{"work":"","marker":"../x"}'])
async def test_malformed_request_is_rejected(destination, body):
    with pytest.raises(Malformed):
        await answered(PREFLIGHT, destination.server.answer, body, DESTINATION)


@needs_root
async def test_marker_is_written_with_the_permissions_of_the_job(source, destination):
    with tempfile.TemporaryDirectory() as directory:
        job = start(source, directory, owner=NOBODY)
        assert "Permission denied" in await source.sender.refusal_reason(job, DESTINATION)

        owners = []
        os.chown(directory, NOBODY.uid, NOBODY.gid)
        destination.on_marker = lambda: owners.extend(
            path.stat().st_uid for path in Path(directory).iterdir()
        )
        assert await source.sender.refusal_reason(job, DESTINATION) == ""
        assert owners == [NOBODY.uid]


async def test_destination_that_refuses_the_check_gets_no_shared_checkpoint(source, shared):
    async def refuse(*request):
        raise PeerRequestFailed("unknown request", is_refused=True)

    source.wire.ask = refuse

    with pytest.raises(NoCheckpoint, match="unknown request"):
        await source.sender.prepare(start(source, shared), DESTINATION)


async def test_absolute_path_is_never_copied(source, shared):
    job = source.start(source.take_in({"checkpoint": {"class": "app", "path": str(shared)}}))

    with pytest.raises(NoCheckpoint, match="is not copied"):
        await source.offer(job)


async def test_absolute_path_survives_the_journal(source, shared):
    job = start(source, shared, "/scratch/run1")

    assert job.spec.checkpoint_path == "/scratch/run1"
    assert job.spec.environment == ()


@pytest.mark.parametrize(
    ("workdir", "option", "path"),
    [
        ("/home/a", "/home/a/out", "out"),
        ("/home/a", "/scratch/run1", "/scratch/run1"),
        ("/home/a", "../out", "/home/out"),
        (None, "/scratch/run1", "/scratch/run1"),
    ],
)
def test_checkpoint_option_outside_a_private_directory_is_shared(workdir, option, path):
    document = {"command": ["true"]} | ({"workdir": workdir} if workdir else {})
    options = dict.fromkeys(("name", "gpus", "priority", "preemptible"))

    apply_options(document, options | {"checkpoint": option})

    spec = read(document)
    assert (spec.checkpoint_path, spec.checkpoint_is_shared) == (path, True)


@given(st.text("/.a \n", max_size=12))
def test_checkpoint_path_is_normalized_or_rejected(text):
    try:
        path = parse_checkpoint_path(text)
    except BadValue:
        return
    assert parse_checkpoint_path(path) == path == os.path.normpath(path)
    assert path.startswith("/") == text.startswith("/")
    assert ".." not in path.split("/")
