"""The RPC with which a node asks for a peer's records of some jobs."""

from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple

from cluster.base.rows import FLAG, Form, Row, array, checked, joined, number, text
from cluster.base.structs import dataclass
from cluster.migration.messages import REASON
from cluster.migration.ownership import EPOCH_MAX, JOB_ID
from esnode.federation.calls import Call
from esnode.federation.codecs import as_row
from esnode.jobs.model.records import Result
from esnode.model.job_states import Phase

ASKED_JOBS_MAX = 200
"""Jobs per request."""
_EPOCH_OR_ZERO = number(EPOCH_MAX)


def _known_word(words: Iterable[str]) -> Form:
    """A word of a later release counts as unknown, which is the empty string."""
    known = frozenset(map(str, words))
    return checked(str, lambda word: word if word in known else "")


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerJobRecord:
    """One node's record of a job."""

    job: Annotated[str, JOB_ID]
    epoch: Annotated[int, _EPOCH_OR_ZERO]
    phase: Annotated[str, _known_word(Phase)]
    reclaimed_epoch: Annotated[int, _EPOCH_OR_ZERO]
    """From that node's operator log; 0 if not reclaimed."""
    to_node: Annotated[str, text()] = ""
    """Id of the next destination; empty if there is none."""
    result: Annotated[str, _known_word(Result)] = ""
    reason: Annotated[str, REASON] = ""
    """Included only in single-job queries."""
    reclaimed_to: Annotated[str, text()] = ""
    """Id of the node that the reclaim names; empty if there is none."""
    is_busy: Annotated[bool, joined(FLAG)] = False
    """The node is taking the job, or is still killing a superseded copy."""
    is_cancelled: Annotated[bool, FLAG] = False
    is_final: Annotated[bool, FLAG] = False
    """The job has ended without success, and cannot be resumed."""
    is_at_limit: Annotated[bool, FLAG] = False
    """The agent has stopped the job at its time or memory limit, and will not start it again."""
    update_count: Annotated[int, _EPOCH_OR_ZERO] = 0
    """How often the user has corrected the spec. A backup with a lower count must not run."""

    @property
    def is_closed(self) -> bool:
        """Whether the job has ended in a way after which no other node needs its spec."""
        is_over = self.result == Result.SUCCEEDED or self.is_cancelled or self.is_final
        return self.phase == Phase.ENDED and is_over


class OwnershipRequest(NamedTuple):
    """Names the jobs."""

    jobs: Annotated[Sequence[str], array(JOB_ID, ASKED_JOBS_MAX)]


class OwnershipReply(NamedTuple):
    """Leaves out the jobs that the node does not know."""

    records: Annotated[
        Sequence[PeerJobRecord],
        array(Row(PeerJobRecord, omissible_from="reclaimed_to"), ASKED_JOBS_MAX),
    ]


OWNERSHIP = Call(
    "job-standing", as_row(Row(OwnershipRequest, (1,))), as_row(Row(OwnershipReply, (1,)))
)
