"""Checks submitted jobs, and builds their journal records."""

from collections.abc import Mapping, Sequence
from functools import partial

from cluster.base.structs import replace
from esnode.base.user_directory import UserLookupTimeout, run_user_lookup
from esnode.jobs.dependencies import JobRefused, WorkloadDependencies
from esnode.jobs.model.accounts import why_not_own_account
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.conflicts import checkpoint_directory, job_with_checkpoint
from esnode.jobs.model.ids import JobId, is_job_id
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.predecessors import predecessors_of, without_predecessors
from esnode.jobs.model.records import Submitted
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_values import PREDECESSORS_MAX
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.model.user_limits import why_over_limits, with_limited_defaults
from esnode.jobs.placement.machine import user_of


class Submission:
    """Jobs of one user, of which either all are accepted or none. Methods raise `JobRefused`."""

    def __init__(
        self, deps: WorkloadDependencies, specs: Mapping[JobId, JobSpec], owner: Owner
    ) -> None:
        self._deps = deps
        self._owner = owner
        self._limits = deps.cluster.queue_rules().limits_of(user_of(owner))
        self._specs = {
            job_id: with_limited_defaults(spec, self._limits) for job_id, spec in specs.items()
        }
        self._checkpoint_users: dict[str, str] = {}
        """By checkpoint directory: the job of another node that needs it; empty if none does."""

    def new_jobs(self) -> dict[JobId, JobSpec]:
        """Return the jobs that the journal lacks. Any other must repeat its first submission."""
        table = self._deps.journal.table
        for job_id, spec in self._specs.items():
            if (known := table.get(job_id)) is not None:
                _check_repetition(known, spec, self._owner)
        return {job_id: spec for job_id, spec in self._specs.items() if table.get(job_id) is None}

    async def check(self) -> None:
        """Run the checks that may wait, each once for all jobs that it concerns."""
        specs = self.new_jobs().values()
        for spec in specs:
            if reason := why_over_limits(spec, user_of(self._owner), self._limits):
                raise JobRefused(f"job not submitted: {reason}")
        if any(spec.notifies for spec in specs) and not self._deps.has_webhook:
            raise JobRefused(
                "job not submitted: --notify needs a webhook, and this node has none. Ask an "
                "operator to set alert_webhook_url, or submit without --notify"
            )
        for account in {spec.account for spec in specs if spec.account is not None}:
            await self._check_account(account)
        for job_ids in {predecessors_of(spec) for spec in specs}:
            await self._check_predecessors(job_ids)
        for spec in specs:
            if directory := _own_checkpoint(spec):
                other = await self._deps.cluster.peers_job_with_checkpoint(spec, self._owner)
                self._checkpoint_users[directory] = other

    def records(self, now_unix_seconds: float) -> list[Submitted]:
        """Call under the journal's lock, so that two concurrent submissions see each other."""
        owner = self._owner
        users = dict(self._checkpoint_users)
        records = []
        for job_id, spec in self.new_jobs().items():
            if directory := _own_checkpoint(spec):
                own_job = job_with_checkpoint(self._deps.journal.table, directory, owner.uid)
                if (other := own_job or users.get(directory)) and other != job_id:
                    raise JobRefused(_checkpoint_in_use(directory, other, spec))
                users[directory] = job_id
            record = Submitted(
                job=job_id,
                epoch=1,
                at_unix_seconds=now_unix_seconds,
                spec=encode_stored_spec(spec),
                uid=owner.uid,
                gid=owner.gid,
                groups=owner.groups,
                user=owner.user,
                waits_since_unix_seconds=now_unix_seconds,
            )
            records.append(record)
        return records

    async def _check_account(self, account: str) -> None:
        try:
            reason = await run_user_lookup(partial(why_not_own_account, account, self._owner))
        except UserLookupTimeout as timeout:
            reason = str(timeout)
        if reason:
            raise JobRefused(f"job not submitted: {reason}")

    async def _check_predecessors(self, job_ids: Sequence[str]) -> None:
        """A job may wait only for jobs that exist before it, so no cycle can form."""
        if len(job_ids) > PREDECESSORS_MAX:
            raise JobRefused(f"job not submitted: it may wait for at most {PREDECESSORS_MAX} jobs")
        if name := next((text for text in job_ids if not is_job_id(text)), ""):
            raise JobRefused(
                f"job not submitted: the HTTP API needs job IDs in `after` and `after_any`, not "
                f"{name[:63]!r}. `esnode job submit` and the Python library also take names."
            )
        if job_ids and (unknown := await self._deps.cluster.first_unknown_job(job_ids)):
            raise JobRefused(
                f"job not submitted: it would wait for job {unknown}, which no reachable node "
                "knows. See `esnode jobs --all`."
            )


def _own_checkpoint(spec: JobSpec) -> str:
    """Return the checkpoint directory that no other job may need; empty if there is none."""
    needs_own = caller_process(dict(spec.environment)).needs_own_checkpoint
    return checkpoint_directory(spec) if needs_own else ""


def _checkpoint_in_use(directory: str, job_id: str, spec: JobSpec) -> str:
    problem = f"job not submitted: job {job_id} needs the checkpoint directory {directory}"
    if job_id in predecessors_of(spec):
        return (
            f"{problem}. A job continues only from its own checkpoints, so the new job would start "
            f"over and overwrite them. After a time limit, continue with `esnode job resume "
            f"{job_id}`. If the program resumes by itself, add `--workdir .`"
        )
    return (
        f"{problem}, and the new job would resume from its files. Choose another --checkpoint, or "
        "cancel that job. To share the directory on purpose, add `--workdir .`"
    )


def _check_repetition(job: Job, spec: JobSpec, owner: Owner) -> None:
    """A job's predecessors and retries go down after its submission."""
    ended = set(predecessors_of(spec)) - set(predecessors_of(job.spec))
    if job.spec is not None and job.history.attempts:
        spec = replace(spec, retries=min(spec.retries, job.spec.retries))
    repeated = replace(job, spec=without_predecessors(spec, ended))
    if job.variables_digest:
        repeated = replace(repeated, variables_digest="").without_variables()
    if repeated != job or job.owner.uid != owner.uid:
        raise JobRefused(f"job {job.id} already exists with another spec or submitter")
