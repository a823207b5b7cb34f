"""Asks nodes whether they could ever run a job. Advisory: the destination decides on admission.

A job that is merely waiting for free GPUs is *feasible*. A job is infeasible on a node that lacks
its hardware or files, or that rejects its user. The answers let esnode report such a job instead of
leaving it in the queue without an explanation.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING

import msgspec
import trio

from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.host_names import host_name_hint
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import BYTES, as_json
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX, UNSUPPORTED
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.migration.admission import FILES_SECONDS, JobAdmission
from esnode.jobs.migration.job_wire import (
    MigratingJob,
    decode_job,
    encode_for_check,
    why_newer_agent_is_needed,
)
from esnode.jobs.model.job import Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.requirements import is_selected, missing_files, missing_hardware
from esnode.jobs.process.file_versions import first_other_version
from esnode.jobs.process.project_access import why_other_folder

if TYPE_CHECKING:
    from cluster.base.ids import NodeId

_CACHE_SECONDS = 25.0
_NODE_SECONDS = 2.0
"""Below `FILES_SECONDS`, so that a hung user lookup counts as no answer, not as a refusal."""
_ALL_SECONDS = 8.0
_EXACT_REASONS_MAX = 3
"""With more reasons than this, those that differ only in their figures are named once."""
_REASONS_MAX = 12
"""Bounds the text in a large cluster."""
_FIGURES = re.compile(r"[0-9.]+")


class _Verdict(msgspec.Struct, frozen=True):
    """A node's answer. An empty reason means that it could run the job."""

    reason: str = ""
    is_certain: bool = True
    """False if the reason may be temporary, so that the node counts as unknown."""


FEASIBILITY = Call("job-check/1", BYTES, as_json(_Verdict))
"""The request is the encoded job."""


class _NoVerdict(_Verdict, frozen=True):
    """Stands in for the answer of a node that gave none."""


@dataclass(slots=True, kw_only=True)
class Feasibility:
    """The answers of the queried nodes, by node name."""

    able: list[str] = field(default_factory=list)
    unable: dict[str, str] = field(default_factory=dict)
    """The reason of each node that can never run the job."""
    unknown: dict[str, str] = field(default_factory=dict)
    """Nodes that did not answer, or that may join again."""
    answered: list[str] = field(default_factory=list)
    """The nodes that answered, including those whose answer was uncertain (a GPU is lost, say)."""
    placement_error: str = ""
    """Which names in the job's placement match no node."""

    @property
    def is_impossible(self) -> bool:
        """Whether certainly no node can run the job."""
        return not self.able and not self.unknown

    @property
    def reason(self) -> str:
        """Why no node is known to be able to run the job; empty if one is."""
        if self.able:
            return ""
        parts = (self.placement_error, by_reason(self.unable), by_reason(self.unknown))
        has_all_answers = self.unknown.keys() <= {*self.answered}
        which = "no node" if has_all_answers else "no responding node"
        when = " now" if has_all_answers and self.unknown else ""
        details = "; ".join(filter(None, parts)) or "no node matches its placement"
        return f"{which} can run the job{when}: {details}"


def by_reason(reasons: Mapping[str, str]) -> str:
    """Join the reasons of nodes into one line, naming each reason once."""
    is_exact = len(set(reasons.values())) <= _EXACT_REASONS_MAX
    groups: dict[str, list[str]] = {}
    for name in sorted(reasons):
        kind = reasons[name] if is_exact else _FIGURES.sub("", reasons[name])
        groups.setdefault(kind, []).append(name)
    parts = []
    for names in list(groups.values())[:_REASONS_MAX]:
        reason = reasons[names[0]]
        if any(reasons[name] != reason for name in names):
            reason += f" (figures of {names[0]})"
        parts.append(f"{shortened_list(names)}: {reason}")
    if rest := sum(map(len, list(groups.values())[_REASONS_MAX:])):
        parts.append(f"{rest} more for other reasons")
    return "; ".join(parts)


class FeasibilityChecker:
    """`is_sending` says whether this node's jobs may move to peers; if not, no peer is asked."""

    def __init__(self, admission: JobAdmission, peers: ClusterPeers, *, is_sending: bool) -> None:
        self._admission = admission
        self._peers = peers
        self._is_sending = is_sending
        self._cache: dict[tuple[NodeId, bytes], tuple[float, _Verdict]] = {}

    async def answer(self, peer: NodeIdentity, request: bytes) -> _Verdict:
        """Serve a peer's request. Raises `Malformed`."""
        job = decode_job(request)
        await self._admission.resolve_user(job.owner.uid)
        if refusal := self._admission.why_not_as(job.owner):
            return _Verdict(refusal)
        verdict = await self._own_verdict(job.spec, job.paths)
        if not verdict.reason:
            verdict = await _compare_files(job)
        return verdict

    async def check(
        self,
        spec: JobSpec,
        owner: Owner,
        *,
        include: Collection[str] = (),
        is_fresh: bool = False,
        needs_backup: bool = False,
    ) -> Feasibility:
        """Query this node and the nodes named in `include`, then others until one is able.

        With `needs_backup`, a job that must leave this node needs a second able peer.
        """
        own = self._admission.scheduler.node()
        members = self._members()
        result = Feasibility(placement_error=self._placement_error(spec, members))
        if is_selected(spec, own.id, own.name, own.rack):
            _record(result, own.name or "this node", await self._own_verdict(spec, ()))
        if spec.is_pinned or not self._is_sending:
            return result
        if self._peers.own() is None and self._peers.has_others():
            result.unknown["other nodes"] = self._peers.why_not_now()

        unasked = [
            peer for peer in members if is_selected(spec, peer.node_id.hex(), peer.name, peer.rack)
        ]
        batch = [peer for peer in unasked if peer.name in include]
        unasked = [peer for peer in unasked if peer.name not in include]
        if not batch and (result.able or not unasked):
            return result
        wanted_count = 2 if needs_backup else 1
        with files_deadline(_ALL_SECONDS):
            request = await encode_for_check(spec, owner)
            while request and (batch or (unasked and len(result.able) < wanted_count)):
                await self._query(result, batch, request, spec, is_fresh=is_fresh)
                batch = (
                    [] if len(result.able) >= wanted_count else unasked[:CONCURRENT_REQUESTS_MAX]
                )
                unasked = unasked[CONCURRENT_REQUESTS_MAX:]
        if not result.able:
            result.unknown |= {peer.name: "not queried" for peer in (*batch, *unasked)}
        return result

    def _members(self) -> list[PeerNode]:
        """Return the peers that run jobs, and admitted nodes that have not been heard from."""
        seen = self._peers.members()
        workers = self._peers.others()
        skipped = {peer.node_id for peer in seen} - {peer.node_id for peer in workers}
        return [
            peer
            for peer in self._peers.roster()
            if peer.node_id not in skipped and not peer.is_replaced
        ]

    def _placement_error(self, spec: JobSpec, members: Sequence[PeerNode]) -> str:
        own = self._admission.scheduler.node()
        names = {
            own.name,
            own.id,
            *(name for peer in members for name in (peer.name, peer.node_id.hex())),
        }
        racks = {own.rack, *(peer.rack for peer in members)}
        errors = [self._why_no_member(name, names) for name in spec.nodes if name not in names]
        errors += [f"unknown rack {name}" for name in spec.racks if name not in racks]
        return ", ".join(errors)

    def _why_no_member(self, name: str, members: Collection[str]) -> str:
        for node_id, (removed_name, _) in self._peers.removed().items():
            if name in (removed_name, node_id.hex()):
                return f"node {name} was removed from the cluster"
        hint = host_name_hint(name, members)
        return f"unknown node {name} ({hint})" if hint else f"unknown node {name}"

    async def _query(
        self,
        result: Feasibility,
        peers: Sequence[PeerNode],
        request: bytes,
        spec: JobSpec,
        *,
        is_fresh: bool,
    ) -> None:
        now = trio.current_time()
        self._cache = {key: entry for key, entry in self._cache.items() if entry[0] > now}
        cached = {} if is_fresh else self._cache
        verdicts = {
            peer.node_id: hit[1] for peer in peers if (hit := cached.get((peer.node_id, request)))
        }
        # Not certain, so that a job which only such a node could run waits for the upgrade.
        verdicts |= {
            peer.node_id: _Verdict(peer.why_unsupported, is_certain=False)
            for peer in peers
            if peer.why_unsupported
        }
        replies = await FEASIBILITY.ask_each(
            self._peers,
            [peer for peer in peers if peer.node_id not in verdicts],
            request,
            node_seconds=_NODE_SECONDS,
        )
        for node_id, reply in replies.items():
            verdicts[node_id] = (
                _failed(reply, spec) if isinstance(reply, PeerRequestFailed) else reply
            )
            self._cache[node_id, request] = now + _CACHE_SECONDS, verdicts[node_id]
        for peer in peers:
            _record(result, peer.name, verdicts[peer.node_id])

    async def _own_verdict(self, spec: JobSpec, paths: tuple[str, ...]) -> _Verdict:
        """Return why this node can never run a job; the reason is empty if it can.

        The verdict is uncertain if telemetry is missing or incomplete, or if the file check times
        out.
        """
        work = self._admission.work
        if (snapshot := work.snapshot) is None:
            return _Verdict("the node has no telemetry yet", is_certain=False)
        machine = self._admission.scheduler.machine(work.job_table, snapshot, work.unix_now())
        if reason := missing_hardware(spec, machine):
            inventory = snapshot.gpu_inventory
            is_gpu_data_incomplete = bool(inventory and inventory.lost) or any(
                source.collector == "gpu" and source.state not in ("ok", "unavailable")
                for source in snapshot.sources
            )
            if spec.gpu_count and is_gpu_data_incomplete:
                reason += " (not counting GPUs that do not answer)"
                return _Verdict(reason, is_certain=False)
            return _Verdict(reason)
        with files_deadline(FILES_SECONDS):
            return _Verdict(await check_user_files(missing_files, spec, paths))
        return _Verdict("checking the job's files timed out", is_certain=False)


async def _compare_files(job: MigratingJob) -> _Verdict:
    with files_deadline(FILES_SECONDS):
        if reason := await check_user_files(why_other_folder, job.paths, job.owner):
            return _Verdict(reason)
        path = await check_user_files(first_other_version, job.versions, job.owner)
        # Shown in public job lists, so it must not name the file.
        return _Verdict(path and "it has another version of the job's script or configuration")
    return _Verdict("checking the job's files timed out", is_certain=False)


def _failed(error: PeerRequestFailed, spec: JobSpec) -> _Verdict:
    if error.is_refused and (reason := why_newer_agent_is_needed(spec)):
        return _Verdict(reason, is_certain=False)
    reason = f"the agent {UNSUPPORTED}" if error.is_refused else error.code or "unreachable"
    return _NoVerdict(f"unknown ({reason})", is_certain=False)


def _record(result: Feasibility, name: str, verdict: _Verdict) -> None:
    if not isinstance(verdict, _NoVerdict):
        result.answered.append(name)
    if not verdict.reason:
        result.able.append(name)
    elif verdict.is_certain:
        result.unable[name] = verdict.reason[:300]
    else:
        result.unknown[name] = verdict.reason[:300]
