"""Finds the jobs of dead nodes in the cluster's backups, and plans where each job resumes.

Every job has a *backup* on a peer, its *holder*. When an operator declares nodes powered off
(`esnode cluster recover`), the plan names a holder to take each of their jobs. The operator then
signs a *reclaim*, the command that gives the job to that holder at a higher *epoch*. The epoch
increases with each change of owner, so the highest epoch identifies the current owner.
"""

import contextlib
import math
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.migration.cancellation import is_cancellation
from cluster.migration.commands import Reclaim
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.base.user_folders import reach
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery.backup_store import BackupStore, sent_backup
from esnode.jobs.cluster.recovery.backups import (
    JobBackup,
    StoppedState,
    has_missed_update,
    public_refusal,
    recovered_result,
    restarts_by_itself,
    why_only_on,
)
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.cluster.recovery.stranded import stranded_jobs
from esnode.jobs.hook.esnode_hook import state_folder
from esnode.jobs.migration.admission import FILES_SECONDS, JobAdmission
from esnode.jobs.migration.job_wire import decode_job
from esnode.jobs.model.crashes import CRASHES_MAX
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec import JobSpec
from esnode.model.documents.migrations import JobRecoveryPlan, RecoveryJob, RecoveryMember
from esnode.model.job_states import OWNED_PHASES, SENT_PHASES, Phase
from esnode.model.routes.migration import RECOVERY_PLAN

_EPOCHS_AHEAD = 1000
"""Added to the highest known epoch, in case dead nodes migrated the job further."""


class _Query(msgspec.Struct, frozen=True):
    nodes: Annotated[list[str], msgspec.Meta(max_length=1000)]
    """Asked for in addition to the nodes that are down in the holder's view."""
    is_checked: bool = False
    """Whether to check that each job can run on the holder, which reads the disk."""


class HeldBackup(msgspec.Struct, frozen=True, kw_only=True):
    """A holder's description of a backup, without the spec."""

    backup: JobBackup
    has_spec: bool
    is_confirmed: bool = True
    """False if the holder only sent the job to that node, and would not have learned of its end."""
    refusal: str = ""
    """Why the holder cannot run the job. Only a checked query finds every cause."""
    resumes_from: str = ""
    """``checkpoint``, ``start``, or ``interrupted`` if only its user may restart the job."""
    waiting: str = ""
    """Why the holder has not applied a reclaim of the job yet."""
    is_cancelled: bool = False
    """Set by `held_jobs` from the operator log; a holder's value is ignored."""

    @property
    def refusal_text(self) -> str:
        """The refusal as the reason why the job cannot be recovered."""
        return f"the peer that has its backup cannot run it: {self.refusal}"


BACKUPS = Call("job-backups", as_json(_Query), as_json(list[HeldBackup]))


@dataclass(frozen=True, slots=True, kw_only=True)
class JobRecovery:
    """The plan for one job of a dead node."""

    backup: JobBackup
    to_node: NodeId | None = None
    """None if the job cannot be recovered."""
    epoch: int = 0
    resumes_from: str = ""
    is_signed: bool = False
    """The operator log already has this reclaim."""
    reason: str = ""
    stopped_state: StoppedState = ""
    """Set if the job stays stopped after the recovery."""
    may_have_ended: bool = False
    """The backup is unconfirmed, so submitting the job again could run it twice."""


def plan_recovery(
    held: Sequence[tuple[NodeId, HeldBackup]],
    records: Mapping[NodeId, PeerJobRecord],
    reclaim: Reclaim | None,
    off: Collection[str],
    unsupported: Collection[NodeId] = (),
) -> JobRecovery | None:
    """Plan the recovery of one job; None if the job is over or is not on a node in `off`.

    `held` has the job's backups by holder, and `records` the responding nodes' records of it. A
    holder in `unsupported` runs a release that is too old for jobs. It gets the job only if the job
    or its checkpoint would otherwise be lost.
    """
    latest = _latest(copy for _, copy in held)
    backup = latest.backup

    # A backup of the reclaim's epoch or a later one shows that the reclaim is complete.
    if reclaim is not None and reclaim.epoch <= backup.epoch:
        reclaim = None
    if reclaim is not None and reclaim.to_node.hex() in off:  # it died before making a backup
        backup = msgspec.structs.replace(backup, node=reclaim.to_node.hex())
    if not backup.is_unfinished or backup.node not in off:
        return None
    if any(_has_job(record, backup, off) for record in records.values()):
        return None
    if not latest.is_confirmed:
        reason = (
            f"it may have ended; if not, run `esnode job reclaim {backup.job} --powered-off "
            f"{backup.node_name or backup.node}` on its source"
        )
        return JobRecovery(backup=backup, reason=reason, may_have_ended=True)

    current = _with_current_spec([copy for _, copy in held])
    holders = [(node, copy) for node, copy in held if copy in current]
    if backup.stopped_state:  # a holder that missed the stop would start the job
        holders = [(node, copy) for node, copy in holders if copy.backup.stopped_state]

    # A reclaim that is already signed keeps its destination.
    for node, copy in holders:
        if reclaim is not None and reclaim.to_node == node:
            return JobRecovery(
                backup=backup,
                to_node=node,
                epoch=reclaim.epoch,
                resumes_from=copy.resumes_from,
                is_signed=True,
                reason=copy.waiting,
                stopped_state=copy.backup.stopped_state,
            )

    # Otherwise choose a holder that can run the job: first one that has not missed a resume, then
    # by checkpoint, then one with a supported agent, then by newest backup.
    capable_holders = [(node, copy) for node, copy in holders if not copy.refusal]
    if not capable_holders:
        reason = backup.unprotected_reason or "no responding node holds its spec"
        if holders:
            reason = holders[0][1].refusal_text
        return JobRecovery(backup=backup, reason=reason)

    def preference(pair: tuple[NodeId, HeldBackup]) -> tuple[object, ...]:
        holder, copy = pair
        is_open = not copy.backup.stopped_state
        has_checkpoint = copy.resumes_from == "checkpoint"
        return is_open, has_checkpoint, holder not in unsupported, copy.backup.version, holder

    node, copy = max(capable_holders, key=preference)

    # The new epoch must exceed every epoch that any node knows for this job.
    epochs = [max(record.epoch, record.reclaimed_epoch) for record in records.values()]
    epoch = max(backup.epoch, reclaim.epoch if reclaim else 0, *epochs) + _EPOCHS_AHEAD
    return JobRecovery(
        backup=backup,
        to_node=node,
        epoch=epoch,
        resumes_from=copy.resumes_from,
        stopped_state=copy.backup.stopped_state,
    )


def _latest(held: Iterable[HeldBackup]) -> HeldBackup:
    def order(copy: HeldBackup) -> tuple[object, ...]:
        backup = copy.backup
        return backup.epoch, copy.is_confirmed, backup.version, backup.running_unix_seconds or 0

    return max(held, key=order)


def _with_current_spec(copies: Sequence[HeldBackup]) -> list[HeldBackup]:
    """Return the copies that have a spec which no update has superseded."""
    count = max(copy.backup.update_count for copy in copies)
    return [copy for copy in copies if copy.has_spec and copy.backup.update_count == count]


def _combined(copies: Sequence[HeldBackup]) -> HeldBackup:
    """Return the latest copy of a backup, with a refusal only if no holder can run the job."""
    refusals = [copy.refusal for copy in _with_current_spec(copies)]
    refusal = refusals[0] if refusals and all(refusals) else ""
    return msgspec.structs.replace(_latest(copies), has_spec=bool(refusals), refusal=refusal)


def _has_job(record: PeerJobRecord, backup: JobBackup, powered_off: Collection[str]) -> bool:
    """Return whether a responding node owns the job, saw it end, or sent it to a live node."""
    if record.phase in OWNED_PHASES:
        return True
    if record.phase == Phase.ENDED:
        return record.epoch >= backup.epoch
    if record.phase == Phase.UNREADABLE:  # the backup's own epoch belongs to the node that is off
        return record.epoch > backup.epoch
    # A job that is `GONE` at the epoch of a reclaim was taken from the node, not sent by it.
    is_sent = record.phase == Phase.HANDED or (
        record.phase == Phase.GONE and backup.epoch < record.epoch != record.reclaimed_epoch
    )
    return is_sent and record.epoch >= backup.epoch and record.to_node not in ("", *powered_off)


@dataclass(slots=True, kw_only=True, eq=False)
class RecoveryPlanner:
    """Queries and serves the backups of nodes that are down.

    `plan` collects backups and job records from every member, and applies `plan_recovery` to each
    job. It changes nothing: a job moves only once an operator has signed its reclaim. `held_jobs`
    feeds the job list, and `answer` serves a peer's query.
    """

    store: BackupStore
    admission: JobAdmission
    """Checks whether a job can run here. It ignores a drain, because a drained node passes a
    recovered job on to another node.
    """

    async def answer(self, peer: NodeIdentity, query: _Query) -> list[HeldBackup]:
        """Serve a peer's query."""
        return await self._held(query)

    async def held_jobs(self, down: Collection[NodeId]) -> list[HeldBackup]:
        """Return the latest backup of each unfinished job on these nodes or on removed nodes.

        A job that an operator cancelled after its node's removal is included, and marked.
        """
        roster = self.store.roster()
        up = [peer for peer in roster if peer.is_live and peer.node_id not in down]
        local_node = self.store.ownership.peers.own()
        skipped = {peer.node_id.hex() for peer in (*up, local_node) if peer}
        by_job, _ = await self._collect(up, _Query(nodes=[node.hex() for node in down][:1000]))

        latest = [_combined([copy for _, copy in held]) for held in by_job.values()]
        unfinished = [
            copy
            for copy in latest
            if copy.is_confirmed and copy.backup.is_unfinished and copy.backup.node not in skipped
        ]
        recovered = await self._recovered([copy.backup for copy in unfinished], up)
        cancelled = self._cancelled()
        return [
            msgspec.structs.replace(copy, is_cancelled=copy.backup.job in cancelled)
            for copy in unfinished
            if copy.backup.job not in recovered
        ]

    def _cancelled(self) -> set[str]:
        reclaims = self.store.ownership.peers.operator_commands().reclaimed
        return {job for job, reclaim in reclaims.items() if is_cancellation(reclaim)}

    async def _recovered(self, backups: Iterable[JobBackup], up: Iterable[PeerNode]) -> set[str]:
        """Return the jobs that a new node has taken. Their backups stay open until a poll."""
        ownership = self.store.ownership
        reclaims = ownership.peers.operator_commands().reclaimed
        reclaimed = {
            backup.job: backup
            for backup in backups
            if backup.job in reclaims and reclaims[backup.job].epoch > backup.epoch
        }
        targets = {reclaims[job].to_node for job in reclaimed}
        asked = [peer for peer in up if peer.node_id in targets]
        return {
            job
            for records in (await ownership.records_of(asked, list(reclaimed))).values()
            if isinstance(records, dict)
            for job, backup in reclaimed.items()
            if job in records and _has_job(records[job], backup, [backup.node])
        }

    async def plan(self, nodes: Sequence[NodeId]) -> JobRecoveryPlan:
        """Describe every member, and the recovery of the jobs on `nodes`.

        Raises:
            PeerRequestFailed: this node is not in a cluster.
        """
        ownership = self.store.ownership
        local_node = ownership.peers.own()
        if local_node is None:
            raise PeerRequestFailed(ownership.peers.why_not_now())
        roster = self.store.roster()
        powered_off = [node.hex() for node in nodes]
        # A recovery relies on silence, so ask every member, even one declared failed.
        asked = [replace(peer, is_live=True) for peer in roster if not peer.has_left]
        by_job, errors = await self._collect(
            asked, _Query(nodes=powered_off, is_checked=bool(powered_off))
        )
        cancelled = self._cancelled()
        by_job = {job: held for job, held in by_job.items() if job not in cancelled}
        latest = {job: _latest(backup for _, backup in held).backup for job, held in by_job.items()}

        # Without `nodes`, the document describes only the members.
        by_job = {
            job: held for job, held in by_job.items() if powered_off and latest[job].is_unfinished
        }
        found = await ownership.records_of(
            [peer for peer in asked if peer.node_id not in errors], list(by_job)
        )

        # For each node, `records_of` returns either the node's job records or the request's error.
        answers = {node: rows for node, rows in found.items() if isinstance(rows, dict)}
        errors |= {node: str(error) for node, error in found.items() if node not in answers}
        reclaims = ownership.peers.operator_commands().reclaimed
        unsupported = {peer.node_id for peer in asked if peer.why_unsupported}
        plans = [
            plan_recovery(
                held,
                {node: rows[job] for node, rows in answers.items() if job in rows},
                reclaims.get(job),
                powered_off,
                unsupported,
            )
            for job, held in sorted(by_job.items())
        ]
        responding = [peer for peer in asked if peer.node_id not in errors]
        stranded = await stranded_jobs(ownership, nodes, responding)
        # Reclaims are signed in this order, and the stopped jobs can wait.
        plans.sort(key=lambda plan: bool(plan and plan.backup.stopped_state))
        return {
            "schema": RECOVERY_PLAN.schema,
            "node": local_node.node_id.hex(),
            "members": [_describe_member(peer, errors) for peer in (local_node, *roster)],
            "names": {
                backup.node: backup.node_name for backup in latest.values() if backup.node_name
            },
            "jobs": [_describe_job(plan, ownership.peers.name_of) for plan in plans if plan],
            "stranded_jobs": stranded.jobs,
            "stranded_jobs_unknown_on": stranded.unchecked_nodes,
        }

    async def has_missed_update(
        self, job: Job, records: Mapping[NodeId, PeerJobRecord | str]
    ) -> bool:
        """Return whether a job that this node sent away was updated, and this node lacks that spec.

        `records` has each peer's record of the job, or its error if it did not respond.
        """
        if job.phase not in SENT_PHASES:
            return False
        answers = {node: row for node, row in records.items() if not isinstance(row, str)}
        counts = [record.update_count for record in answers.values()]
        if all(node.hex() != job.to_node for node in answers):
            # This node can have been down during the update, so only a peer's backup shows it.
            peers = self.store.ownership.peers.others()
            asked = [replace(peer, is_live=True) for peer in peers if peer.node_id in answers]
            by_job, _ = await self._collect(asked, _Query(nodes=[job.to_node]), is_patient=True)
            counts += (copy.backup.update_count for _, copy in by_job.get(job.id, ()))
        return has_missed_update(job, self.store.latest(job.id), counts)

    async def _collect(
        self, peers: Sequence[PeerNode], query: _Query, *, is_patient: bool = False
    ) -> tuple[dict[str, list[tuple[NodeId, HeldBackup]]], dict[NodeId, str]]:
        """Return the backups by job, and the errors of the peers that did not respond."""
        cluster = self.store.ownership.peers
        limits: dict[str, Any] = {"node_seconds": 2.0, "all_seconds": 5.0}
        if query.is_checked or is_patient:
            limits = {"node_seconds": math.inf, "all_seconds": math.inf, "concurrency": 64}
        results = await BACKUPS.ask_each(cluster, peers, query, **limits)
        if (local_node := cluster.own()) is not None:
            results[local_node.node_id] = await self._held(query)
        by_job: dict[str, list[tuple[NodeId, HeldBackup]]] = {}
        errors = {}
        for node, result in results.items():
            if not isinstance(result, PeerRequestFailed):
                for copy in result:
                    by_job.setdefault(copy.backup.job, []).append((node, copy))
            elif not result.is_refused:  # an agent that runs no jobs holds no backups
                errors[node] = str(result)
        return by_job, errors

    async def _held(self, query: _Query) -> list[HeldBackup]:
        """Return this node's backups of jobs whose node is down or is named in the query."""
        with trio.move_on_after(FILES_SECONDS):
            await self.store.loaded.wait()
        ownership = self.store.ownership
        up = {peer.node_id.hex() for peer in self.store.roster() if peer.is_live} - {*query.nodes}

        # Each backup is paired with its value of `HeldBackup.is_confirmed`.
        backups = [(backup, True) for backup in self.store if backup.node not in up]

        # A job that this node sent to such a node may have no backup from there yet. This node's
        # own record of the job then stands in.
        for job in ownership.work.job_table.held(Phase.HANDED, Phase.GONE):
            stored = self.store.latest(job.id)
            is_known = stored is not None and stored.epoch >= job.epoch
            if job.to_node not in up and not is_known and (backup := sent_backup(job)):
                backups.append((backup, job.phase is Phase.HANDED))
        held = []
        for backup, is_confirmed in backups:
            refusal = self._why_not_back_here(backup)
            resumes_from = ""
            if query.is_checked and backup.work and not refusal:
                refusal, resumes_from = await self._check(backup)
            held.append(
                HeldBackup(
                    backup=backup.public(),
                    has_spec=bool(backup.work),
                    is_confirmed=is_confirmed,
                    refusal=refusal,
                    resumes_from=resumes_from,
                    waiting=ownership.waiting.get(backup.job, ""),
                )
            )
        return held

    def _why_not_back_here(self, backup: JobBackup) -> str:
        """Return why a job that this node sent away cannot return; empty for any other job.

        A node accepts a peer's spec only if it can run the job, but keeps the spec of any job that
        it has sent. This check reads no files, so the job list can afford it.
        """
        job = self.store.ownership.work.job_table.get(JobId(backup.job))
        if job is None or job.spec is None or not backup.work:
            return ""
        only_there = why_only_on(job.spec, backup.node, backup.node_name)
        return only_there or self.admission.why_unsuitable(job.spec)

    async def _check(self, backup: JobBackup) -> tuple[str, str]:
        """Return why a job cannot run on this node, and what it would resume from."""
        await self.admission.check_files(backup.work)
        if refusal := self.admission.why_never(NodeId.parse(backup.node), backup.work):
            return public_refusal(refusal), ""
        spec = decode_job(backup.work).spec
        if not restarts_by_itself(spec) or backup.crashes_with_node >= CRASHES_MAX:
            return "", "interrupted"
        with files_deadline(FILES_SECONDS):
            if await check_user_files(_has_checkpoint, spec):
                return "", "checkpoint"
        return "", "start"


def _has_checkpoint(spec: JobSpec) -> bool:
    path = os.path.join(spec.workdir or "", spec.checkpoint_path)
    if spec.checkpoint == "app" and os.path.isabs(path):
        reach(path)
        if spec.is_instrumented and os.path.isdir(state_folder.beside(Path(path))):
            return True
        with contextlib.suppress(OSError), os.scandir(path) as entries:
            return any(True for _ in entries)
    return False


def _describe_member(peer: PeerNode, errors: Mapping[NodeId, str]) -> RecoveryMember:
    return {
        "id": peer.node_id.hex(),
        "name": peer.name,
        "rack": peer.rack,
        "serial": None if peer.serial is None else f"{peer.serial:x}",
        "has_left": peer.has_left,
        "is_responding": not peer.has_left and peer.node_id not in errors,
    }


def _describe_job(plan: JobRecovery, name_of: Callable[[NodeId], str]) -> RecoveryJob:
    backup = plan.backup
    return {
        "id": backup.job,
        "name": backup.name,
        "user": backup.user or str(backup.uid),
        "from_node": backup.node,
        "to_node": None if plan.to_node is None else plan.to_node.hex(),
        "to_name": None if plan.to_node is None else name_of(plan.to_node),
        "epoch": plan.epoch or None,
        "resumes_from": plan.resumes_from or None,
        "is_signed": plan.is_signed,
        "has_started": backup.attempts > 0,
        "reason": plan.reason,
        "is_held_after_crashes": backup.crashes_with_node >= CRASHES_MAX,
        "may_have_ended": plan.may_have_ended,
        "last_running_unix_seconds": backup.running_unix_seconds,
        "stopped_state": backup.stopped_state or None,
        "recovered_as": str(recovered_result(plan.stopped_state)) if plan.stopped_state else None,
    }
