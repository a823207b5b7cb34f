"""Asks a destination whether it would accept a job and its checkpoint. Reserves nothing.

Shared storage is proved with a marker: the source creates an empty file with a random name in the
checkpoint directory, and the destination must see it. Once the job has stopped, the destination
must also see the newest files with their sizes. No content is read.
"""

import secrets
from typing import Annotated

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.identity.chains import NodeIdentity
from cluster.migration.messages import REASON_CHARACTERS_MAX
from esnode.base.user_checks import files_deadline
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.migration.admission import FILES_SECONDS, JobAdmission
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused, escape_name
from esnode.jobs.migration.checkpoints.flushing import SYNC_SECONDS
from esnode.jobs.migration.job_wire import (
    decode_job,
    encode_for_check,
    explain_refusal,
)
from esnode.jobs.migration.shared_directory import RecentFile, probe, shared_directory
from esnode.jobs.model.job import Job

PROBE_SECONDS = 8.0
"""Below the timeout of a peer request."""
PROBES_MAX = 4
"""Concurrent probe processes, for each of the two roles."""
VISIBLE_SECONDS = 65.0
"""How long a stopped job waits for its files to appear. NFS caches a directory for up to 60 s."""
RETRY_SECONDS = 0.5
CLOCK_SKEW_SECONDS = 300.0
"""Allowance for the clock of a file server, which dates the files."""


class Request(msgspec.Struct, frozen=True):
    """A preflight request. Without a marker, shared storage is not checked."""

    work: str
    """The encoded job."""
    marker: Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{32})?\Z")] = ""
    sizes: dict[str, int | None] = {}
    """Files that must exist, with their size if it is final."""


class Response(msgspec.Struct, frozen=True):
    """The destination's verdict."""

    refusal: str = ""
    differing: tuple[str, ...] = ()
    """The names of the requested files that are missing or have another size."""


PREFLIGHT = Call("job-preflight/1", as_json(Request), as_json(Response))


class PreflightClient:
    """The source's side. A check raises `CheckpointRefused`."""

    def __init__(self, peers: PeerAccess) -> None:
        self._peers = peers
        self._probes = trio.CapacityLimiter(PROBES_MAX)

    async def check_admission(self, job: Job, to: NodeId, saved_bytes: int | None) -> None:
        """Check the job's user, files and GPUs, and the disk space for a copied checkpoint."""
        assert job.spec is not None
        try:
            await self._ask(to, Request(await _encode(job, saved_bytes)))
        except CheckpointRefused as refused:
            raise CheckpointRefused(explain_refusal(str(refused), job.spec)) from None

    async def check_shared(
        self, job: Job, to: NodeId, *, should_flush: bool, is_final: bool = False
    ) -> None:
        """Check admission and shared storage. `is_final`: the job has stopped for the move."""
        assert job.spec is not None
        await self.check_admission(job, to, 0)  # so that a refused job causes no marker
        differing = await self._compare(job, to, should_flush=should_flush, is_final=is_final)
        deadline = trio.current_time() + (VISIBLE_SECONDS if is_final else 0.0)
        while differing:
            await trio.sleep(RETRY_SECONDS)
            # Keep the files that are unchanged: another program may be writing the others.
            differing &= await self._compare(job, to, should_flush=False, is_final=is_final)
            is_outside = any(file.is_outside for file in differing)
            if is_outside or (differing and trio.current_time() >= deadline):
                name = min(file.name for file in differing)
                path = escape_name(f"{shared_directory(job.spec)}/{name}")
                raise CheckpointRefused(
                    f"{path} is missing or differs on the destination; keep the checkpoint, and "
                    "the targets of its links, on shared storage"
                )

    async def _compare(
        self, job: Job, to: NodeId, *, should_flush: bool, is_final: bool
    ) -> set[RecentFile]:
        """Return the recent files that the destination does not see as the source does."""
        assert job.spec is not None
        work = await _encode(job, 0)
        marker = secrets.token_hex(16)
        marking = probe(
            job.spec,
            job.owner,
            SYNC_SECONDS if should_flush else PROBE_SECONDS,
            action="mark",
            marker=marker,
            since_unix_seconds=job.submitted_unix_seconds - CLOCK_SKEW_SECONDS,
            should_flush=should_flush,
        )
        async with self._probes, marking as reply:
            files = [file for file in reply.files if is_final or file.is_outside]
            sizes = {file.name: file.size_bytes if is_final else None for file in files}
            response = await self._ask(to, Request(work, marker, sizes))
        if not is_final:  # a running job rewrites its files, so only their names count
            files = [RecentFile(file.name, 0, 0, file.is_outside) for file in files]
        return {file for file in files if file.name in response.differing}

    async def _ask(self, to: NodeId, request: Request) -> Response:
        response = await self._response(to, request)
        if response.refusal:
            raise CheckpointRefused(printable(response.refusal[:REASON_CHARACTERS_MAX]))
        return response

    async def _response(self, to: NodeId, request: Request) -> Response:
        try:
            return await self._send(to, request)
        except PeerRequestFailed as failed:
            if failed.is_refused:
                return Response(refusal=str(failed))
            raise CheckpointRefused(str(failed)) from None

    async def _send(self, to: NodeId, request: Request) -> Response:
        """Retry once, so that one broken connection does not abort a stopped job's migration."""
        try:
            return await PREFLIGHT.ask(self._peers, to, request)
        except PeerRequestFailed as failed:
            if failed.is_refused:
                raise
        await trio.sleep(RETRY_SECONDS)
        return await PREFLIGHT.ask(self._peers, to, request)


async def _encode(job: Job, saved_bytes: int | None) -> str:
    assert job.spec is not None
    with files_deadline(FILES_SECONDS):
        work = await encode_for_check(
            job.spec, job.owner, saved_bytes, has_run=bool(job.history.attempts)
        )
        if not work:
            raise CheckpointRefused("the job spec is too large for migration")
        return work.decode()
    raise CheckpointRefused("checking the paths in the job's command timed out")


class PreflightServer:
    """The destination's side."""

    def __init__(self, admission: JobAdmission) -> None:
        self._admission = admission
        self._probes = trio.CapacityLimiter(PROBES_MAX)

    async def answer(self, peer: NodeIdentity, request: Request) -> Response:
        """Serve a request. Raises `Malformed`."""
        work = request.work.encode()
        # Admission first: the probe runs only as a user whose jobs this node accepts from peers.
        refusal = await self._admission.preflight(peer.node_id, work)
        if refusal or not request.marker:
            return Response(refusal)
        job = decode_job(work)
        comparing = probe(
            job.spec,
            job.owner,
            PROBE_SECONDS,
            action="compare",
            marker=request.marker,
            sizes=request.sizes,
        )
        try:
            async with self._probes, comparing as reply:
                return Response(differing=reply.differing)
        except CheckpointRefused as refused:
            return Response(str(refused))
