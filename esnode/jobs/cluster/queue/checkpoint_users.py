"""Finds a user's job, on any node, that still needs a checkpoint directory.

The runs of a sweep start in one directory. With one `--checkpoint`, a later run would resume from
an earlier run's files, and succeed with a wrong result.
"""

import msgspec

from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.peers import PeerAccess
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.conflicts import checkpoint_directory, job_with_checkpoint
from esnode.jobs.model.ids import is_job_id
from esnode.jobs.model.job import Owner
from esnode.jobs.model.spec import JobSpec

_NODE_SECONDS = 2.0
_ALL_SECONDS = 4.0


class _Request(msgspec.Struct, frozen=True):
    directory: str
    uid: int


class _Response(msgspec.Struct, frozen=True):
    job: str = ""


CHECKPOINT_USER = Call("job-checkpoint-user/1", as_json(_Request), as_json(_Response))


class CheckpointUsers:
    """Both sides of the request. A peer that does not answer counts as having no such job."""

    def __init__(self, work: WorkloadManager, peers: PeerAccess) -> None:
        self._work = work
        self._peers = peers

    def answer(self, peer: NodeIdentity, request: _Request) -> _Response:
        """Serve a peer's request."""
        return _Response(job_with_checkpoint(self._work.job_table, request.directory, request.uid))

    async def find_on_peers(self, spec: JobSpec, owner: Owner) -> str:
        """Return the ID of a peer's job with the same checkpoint directory; empty if none."""
        replies = await CHECKPOINT_USER.ask_each(
            self._peers,
            self._peers.others(),
            _Request(checkpoint_directory(spec), owner.uid),
            node_seconds=_NODE_SECONDS,
            all_seconds=_ALL_SECONDS,
        )
        jobs = (reply.job for reply in replies.values() if isinstance(reply, _Response))
        return next(filter(is_job_id, jobs), "")
