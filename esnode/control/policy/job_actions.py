"""The actions that remove work from a GPU: `migrate` and `kill_process`.

Terms:

- A workload is an esnode job (`workload.job`), a job of an external scheduler (`workload.tracked`),
  or neither.
"""

import os
import signal
from collections.abc import Iterable

import trio

from cluster.migration.causes import Cause
from cluster.migration.policy import EvictionRequest
from esnode.base.clock import boottime_seconds
from esnode.control.policy.authorizer import READ_BACK_SECONDS, NotDone, PolicyAuthorizer
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.model import KillProcess, Rule
from esnode.control.polling import wait_for
from esnode.jobs.cluster.evacuation.evictions import EvictionRefused, MigrationBackend
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.inventory.workloads import SCHEDULED_KINDS, Workload
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.process import processes
from esnode.jobs.process.process_checks import describe_process, why_job_protected
from esnode.jobs.process.protected_processes import protection_reason

KILL_DISABLED = "kill_process needs policy_allow_kill = true in the agent's configuration"
_HOST_PID_NAMESPACE = 0xEFFFFFFC
"""The inode number of the host's PID namespace. Source: linux/proc_ns.h, PROC_PID_INIT_INO."""


class JobActions:
    """Migrates or terminates the workloads of a GPU."""

    def __init__(self, deps: PolicyDependencies, authorizer: PolicyAuthorizer) -> None:
        self._deps = deps
        self._authorizer = authorizer

    async def act(self, rule: Rule, gpu: GpuFacts, workload: Workload) -> str:
        """Carry out the rule's action and describe the outcome, or raise `NotDone`.

        The method depends on who runs the workload: an external scheduler whose job this agent
        tracks (`workload.tracked`), esnode itself (`workload.job`), or neither.
        """
        if not isinstance(rule.action, KillProcess):
            if workload.tracked is not None and (scheduler := self._deps.scheduler):
                job_id = workload.tracked.job.id
                return await self._migrate(rule, gpu, scheduler.evacuator, job_id, job_id)
            if workload.job is None:
                return await self._act_on_external(rule, gpu, workload)
            backend = self._deps.migration.evacuator
            return await self._migrate(rule, gpu, backend, workload.job.id, workload.job.name)

        # The action is `kill_process`.
        if not self._deps.config.policy_allow_kill:
            raise NotDone(KILL_DISABLED)
        if workload.job is not None:
            return await self._stop(rule, gpu, workload.job)
        if workload.kind in SCHEDULED_KINDS:
            return await self._act_on_external(rule, gpu, workload)

        # `_kill` acts on the whole GPU, so it must not run where a scheduled job shares the GPU.
        if any(other.job or other.kind in SCHEDULED_KINDS for other in gpu.workloads):
            raise NotDone(f"{workload.name} shares the GPU with a scheduled job")
        return await self._kill(rule, gpu, rule.action.grace_seconds)

    async def _act_on_external(self, rule: Rule, gpu: GpuFacts, workload: Workload) -> str:
        """Refuse a workload that only its own scheduler may move or end. Always raises
        `NotDone`.
        """
        if not self._authorizer.blocked:
            self._authorizer.results[rule.name, gpu.uuid, False] += 1
        raise NotDone(f"{workload.name} ({workload.kind}) is not an esnode job")

    async def _migrate(
        self, rule: Rule, gpu: GpuFacts, backend: MigrationBackend, job_id: str, name: str
    ) -> str:
        """Ask `backend` to move a job, and describe the outcome. Raises `NotDone` without
        a ticket.
        """
        evictions = self._deps.migration.evacuator.evictions
        proposal = EvictionRequest(job=job_id, cause=Cause.POLICY, evidence=rule.id)
        ticket = None

        async def authorize() -> None:
            nonlocal ticket
            if ticket is None:
                action = str(rule.action)
                target = f"job {job_id}"
                ticket = await self._authorizer.authorize(rule, gpu, action, target=target)

        try:
            if self._authorizer.blocked:  # audit a dry run without searching for a destination
                evictions.check(backend, proposal)
                await authorize()
            wait_for_outcome = await evictions.request(backend, proposal, authorize)
            is_done, outcome = await wait_for_outcome()
        except EvictionRefused as refusal:
            is_done = False
            outcome = f"job {name} cannot migrate: {refusal}"
        if ticket is None:
            raise NotDone(outcome)
        await self._authorizer.finish(ticket, rule, gpu, outcome, is_done=is_done)
        return outcome

    async def _stop(self, rule: Rule, gpu: GpuFacts, job: Job) -> str:
        """Stop a job through its supervisor, which keeps the job resumable."""
        jobs = self._deps.jobs
        uid = job.owner.uid
        if reason := await trio.to_thread.run_sync(why_job_protected, job, jobs.pids_of(job.id)):
            raise NotDone(reason)
        ticket = await self._authorizer.authorize(
            rule, gpu, "stop the job", target=f"job {job.id}", owners=(job.owner.user or str(uid),)
        )
        try:
            await jobs.stop(job.id, StopPurpose.END, by=f"policy {rule.id}", reason=ticket.id)
            is_done = True
            outcome = f"job {job.name} is stopping"
        except JobRefused as error:
            is_done = False
            outcome = str(error)
        await self._authorizer.finish(ticket, rule, gpu, outcome, is_done=is_done)
        return outcome

    async def _kill(self, rule: Rule, gpu: GpuFacts, grace_seconds: float) -> str:
        """Send SIGTERM to the GPU's compute processes, and SIGKILL after the grace period."""
        is_simulated = self._deps.config.hardware.startswith("simulated")
        if not is_simulated and os.stat("/proc/self/ns/pid").st_ino != _HOST_PID_NAMESPACE:
            raise NotDone("the driver reports host PIDs; run the agent in the host PID namespace")
        seen_at = boottime_seconds() - gpu.age_seconds
        victims = await trio.to_thread.run_sync(_identify, gpu.pids, seen_at)
        pids = ", ".join(f"pid {pid}" for pid, _ in victims)
        ticket = await self._authorizer.authorize(
            rule, gpu, f"kill {pids}", owners=tuple(sorted(set(victims.values())))
        )

        def have_exited() -> bool:
            return not any(processes.is_alive(*victim) for victim in victims)

        processes.signal_all(victims, signal.SIGTERM)
        if not await wait_for(have_exited, grace_seconds) and not self._authorizer.blocked:
            processes.kill_all(victims)
        is_done = await wait_for(have_exited, READ_BACK_SECONDS)
        outcome = f"{pids} {'terminated' if is_done else 'still running'}"
        await self._authorizer.finish(ticket, rule, gpu, outcome, is_done=is_done)
        return outcome


def _identify(pids: Iterable[int], seen_at: float) -> dict[tuple[int, int], str]:
    """Return the owner of each unprotected process, by PID and start time, or raise `NotDone`.

    `seen_at` is when the driver listed the PIDs, in seconds since boot.
    """
    victims = {}
    refusal = "the driver lists no live compute process"
    for pid in pids:
        ticks = processes.start_ticks(pid)
        process = describe_process(pid)
        if ticks is None or process is None or ticks / os.sysconf("SC_CLK_TCK") > seen_at:
            continue  # exited, or the PID was reused since the reading
        if reason := protection_reason(process):
            refusal = reason
        else:
            victims[pid, ticks] = f"uid {process.uid}"
    if not victims:
        raise NotDone(refusal)
    return victims
