"""The public methods that plan and apply changes. Each imports its module on first use."""

import os
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from fractions import Fraction
from typing import TYPE_CHECKING, Any, Literal, cast

from cluster.power.domain_ids import domain_argument
from esnode.sdk.base.errors import InvalidRequest, translated
from esnode.sdk.base.progress import POLL_SECONDS, OnProgress, Progress, check_seconds
from esnode.sdk.base.session import Session

if TYPE_CHECKING:
    from esnode.jobs.model.spec import JobSpec
    from esnode.power.budgets.breakers import Breaker
    from esnode.sdk.agent import Agent
    from esnode.sdk.base.outcome import Outcome
    from esnode.sdk.base.plan import Plan
    from esnode.sdk.cluster.gpu_acceptance import GpuAcceptancePlan
    from esnode.sdk.cluster.rates import RatesPlan
    from esnode.sdk.cluster.recovery import RecoveryPlan
    from esnode.sdk.curtailment.freeze import FreezePlan
    from esnode.sdk.curtailment.limits import LimitCancellationPlan, LimitPlan
    from esnode.sdk.documents import JobStatus
    from esnode.sdk.jobs.drains import DrainPlan
    from esnode.sdk.jobs.job_batches import JobBatchPlan
    from esnode.sdk.jobs.job_control import JobPlan, ResumePlan, StopPlan
    from esnode.sdk.jobs.job_update import UpdatePlan
    from esnode.sdk.jobs.migration import MigrationPlan
    from esnode.sdk.power.budget_set import BudgetSetPlan
    from esnode.sdk.power.budgets import BudgetRemovalPlan
    from esnode.sdk.power.members import JoinPlan
    from esnode.sdk.power.site import SitePlan
    from esnode.sdk.power.slots import CancellationPlan, LayoutPlan


class Operator:
    """Plans changes and applies them with an operator's keys. The keys never leave this process.

    A ``plan_*`` method validates a change against the cluster and signs nothing. Every method
    raises `EsnodeError`. Use one `Operator` for each thread.

    Args:
        agent: relays the signed records to the cluster.
        operator_dir: as ``--operator-dir``; default: the only directory in ``~/.config/esnode``.
            It is read on first use.
        cluster: as ``--cluster``: selects one of several directories there.
        on_progress: receives reports during planning, and from calls without their own callback.
    """

    def __init__(
        self,
        agent: "Agent",
        *,
        operator_dir: str | os.PathLike[str] | None = None,
        cluster: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> None:
        self.agent = agent
        self._session = Session(
            agent.endpoint,
            operator_dir=None if operator_dir is None else os.fspath(operator_dir),
            cluster=cluster,
            on_progress=on_progress,
        )

    @translated()
    def apply(
        self,
        plan: "Plan",
        *,
        timeout_seconds: float = 60.0,
        on_progress: OnProgress | None = None,
        step_timeout_seconds: float | None = None,
        poll_seconds: float = POLL_SECONDS,
    ) -> "Outcome":
        """Carry out a plan and wait for its effect.

        After an error or an interruption, apply the same plan again: finished steps are skipped.

        Args:
            plan: from a ``plan_*`` method.
            timeout_seconds: how long to wait for the effect. With 0, the call returns once the
                agent has accepted the change, and the outcome is not confirmed.
            on_progress: is called with each report.
            step_timeout_seconds: the limit for each wait between two steps, as in a slot change or
                a recovery; default: `timeout_seconds`.
            poll_seconds: the time between two checks.

        Raises:
            LogChanged: another change was signed after the plan was made.
            NotAllowed: the key may not sign this change.
            TimedOut: the effect was not observed; the error's `outcome` lists what stays in force.
            Incomplete: a recovery, a migration or a limit on all racks missed part of its goal.
        """
        from esnode.sdk.base.plan import apply

        return apply(
            self._session,
            plan,
            timeout_seconds=timeout_seconds,
            on_progress=on_progress,
            step_timeout_seconds=step_timeout_seconds,
            poll_seconds=poll_seconds,
        )

    @translated()
    def require_permission(self, rack: str | None = None) -> None:
        """Raise `NotAllowed` unless the key may change this rack or, without one, any node."""
        self._session.require_operator(rack and domain_argument(rack))

    @translated()
    def plan_budget(
        self,
        rack: str,
        watts: int | None = None,
        *,
        peak_watts: int | Literal["breaker"] | None = None,
        if_changed: bool = True,
        keep_cut: bool = False,
        min_nodes: int = 0,
        fallback_watts: int | Literal["none"] | None = None,
        feeds: str | Sequence[str] = (),
        breaker: Mapping[str, float | str] | None = None,
        banks: str | None = None,
        cords: int | str | None = None,
        pdus: int | str | None = None,
        is_spread: bool = False,
    ) -> "BudgetSetPlan":
        """Plan a rack's power budget. A first budget gets a slot for each node.

        Args:
            rack: a rack, or the full name of another power domain that has a budget.
            watts: the budget; default: the continuous rating of `breaker`.
            peak_watts: let the caps total this much, and hold each minute's mean draw within
                `watts`. ``"breaker"`` is the full rating of `breaker`, or else of the recorded
                breaker. None removes an earlier peak.
            if_changed: plan no step if the budget has this value. `apply` still confirms it.
            keep_cut: never raise a budget that someone else lowered.
            min_nodes: refuse to create a first budget until this many nodes are reporting.
            fallback_watts: the limit while a feed is not known to work. None keeps the present
                fallback, and ``"none"`` removes it.
            feeds: the IDs of the feeds' meters. Without `fallback_watts`, the budget may exceed the
                breaker's continuous rating while every feed works.
            breaker: the breaker to record, with the keys of the site file, such as
                ``{"amps": 60, "volts": 208, "phases": 3}``. None keeps the recorded one.
            banks: with `breaker`: a PDU's banks, as ``"6x20A"`` or ``"none"``.
            cords: with `breaker`: each node's cords. ``"4+2"`` is six, of which two may fail.
            pdus: with `cords`: the number of equal PDUs, or their names, as ``"a,b"``.
            is_spread: with a three-phase `breaker`: every node draws equally from all phases.
        """
        from esnode.sdk.power.budget_request import BudgetRequest, rate_request, stated_wiring
        from esnode.sdk.power.budget_set import plan_budget_set

        request = BudgetRequest(
            name=rack,
            watts=_optional_watts("watts", watts),
            peak_watts=_peak(peak_watts),
            fallback_watts=fallback_watts,
            feeds=feeds,
            wiring=stated_wiring(
                _breaker(breaker), banks=banks, cords=cords, pdus=pdus, is_spread=is_spread
            ),
            if_changed=if_changed,
            keep_cut=keep_cut,
            min_nodes=min_nodes,
        )
        return plan_budget_set(self._session, rate_request(self._session, request))

    @translated()
    def predict_slowdown(self, plan: "Plan", *, is_full_load: bool = False) -> float | None:
        """Read the nodes' demand, and return the part of their speed that a budget would cost.

        The result is None if all GPUs are idle or unreadable. An unreadable node counts as average.
        A rack is predicted at its part of each row or feed above it. For a row, a rack's own budget
        counts if it costs more. Freezes and temporary limits are not included.

        Args:
            plan: a plan from `plan_budget`.
            is_full_load: assume that all slots are filled and all GPUs are busy.
        """
        from esnode.sdk.previews.slowdown import predict_slowdown

        return predict_slowdown(self._session.endpoint, plan, is_full_load=is_full_load)

    @translated()
    def plan_domain(
        self,
        domain: str,
        racks: str | Sequence[str],
        watts: int | None = None,
        *,
        peak_watts: int | Literal["breaker"] | None = None,
        if_changed: bool = True,
        keep_cut: bool = False,
        fallback_watts: int | Literal["none"] | None = None,
        feeds: str | Sequence[str] = (),
        breaker: Mapping[str, float | str] | None = None,
    ) -> "BudgetSetPlan":
        """Plan a budget that several racks share: a row, a feed or a site.

        A new domain gets every slot and static load of the racks, which need budgets of their own.
        An existing domain gets the budget, and the racks and nodes that it lacks.

        Args:
            domain: ``KIND:NAME``, e.g. ``row:a``.
            racks: the racks. A rack can be in several domains.
            watts: as for `plan_budget`.
            peak_watts: as for `plan_budget`, but ``"breaker"`` needs `breaker`.
            if_changed: as for `plan_budget`.
            keep_cut: as for `plan_budget`.
            fallback_watts: as for `plan_budget`.
            feeds: as for `plan_budget`.
            breaker: as for `plan_budget`.
        """
        from esnode.sdk.power.budget_request import BudgetRequest, rate_request, stated_wiring
        from esnode.sdk.power.budget_set import plan_budget_set

        request = BudgetRequest(
            name=domain,
            racks=_names(racks),
            watts=_optional_watts("watts", watts),
            peak_watts=_peak(peak_watts),
            fallback_watts=fallback_watts,
            feeds=feeds,
            wiring=stated_wiring(_breaker(breaker)),
            if_changed=if_changed,
            keep_cut=keep_cut,
        )
        return plan_budget_set(self._session, rate_request(self._session, request))

    @translated()
    def plan_site(
        self, file: str | os.PathLike[str], *, undo_cuts: bool = False, prune: bool = False
    ) -> "SitePlan":
        """Plan the changes that make every budget match a site file. It lowers before it raises.

        Args:
            file: TOML, YAML or JSON; see docs/power/site-file.md.
            undo_cuts: also raise a budget that another command has lowered.
            prune: remove the domains above racks that the file lacks.
        """
        from esnode.power.site.file import load_site
        from esnode.sdk.power.site import plan_site

        site = load_site(os.fspath(file))
        with self._session.snapshot():
            return plan_site(self._session, site, undo_cuts=undo_cuts, prune=prune)

    @translated()
    def export_site(self) -> str:
        """Return the present budgets as the text of a site file."""
        from esnode.power.site.export import site_text
        from esnode.power.wiring.record import wirings_of
        from esnode.sdk.base.context import fetch_context

        context = fetch_context(self._session)
        wirings = wirings_of(context.log.log)
        return site_text(context.domain_configs, context.divided_domains, context.machines, wirings)

    @translated()
    def plan_budget_removal(self, rack: str) -> "BudgetRemovalPlan":
        """Plan the removal of a rack's budget. Nothing then protects its breakers."""
        from esnode.sdk.power.breakers import plan_removal_with_circuits

        return plan_removal_with_circuits(self._session, rack)

    @translated()
    def plan_slot(
        self,
        rack: str,
        slot: str,
        *,
        floor_watts: int | None = None,
        static_watts: int | None = None,
        node: str | None = None,
        exists: bool | None = None,
    ) -> "LayoutPlan":
        """Plan a new slot, or new watts for an existing one.

        Args:
            rack: the rack.
            slot: the slot's name, e.g. ``u07`` or ``switch``.
            floor_watts: for a node's slot: the node's lowest cap.
            static_watts: instead of `floor_watts`: the maximum draw of a load that is not capped.
            node: for a new static slot: the uncapped node in it.
            exists: fail unless the slot exists (True) or is new (False).
        """
        from esnode.sdk.power.slots import plan_slot
        from esnode.sdk.power.wired_slots import wired_layout

        if (floor_watts is None) == (static_watts is None):
            raise InvalidRequest("a slot needs exactly one of floor_watts and static_watts")
        is_static = floor_watts is None
        if is_static:
            watts = _watts("static_watts", static_watts)
        else:
            watts = _watts("floor_watts", floor_watts)
        plan = plan_slot(
            self._session, rack, slot, watts, is_static=is_static, node=node, exists=exists
        )
        return wired_layout(self._session, plan)

    @translated()
    def plan_slot_removal(self, rack: str, slot: str) -> "LayoutPlan":
        """Plan the removal of an empty slot or a static load, which releases its watts."""
        from esnode.sdk.power.slots import plan_slot_removal
        from esnode.sdk.power.wired_slots import wired_layout

        return wired_layout(self._session, plan_slot_removal(self._session, rack, slot))

    @translated()
    def plan_margin(self, rack: str, ratio: float | Fraction) -> "LayoutPlan":
        """Plan the part of a rack's budget that is never allocated, e.g. 0.05."""
        from esnode.sdk.power.slots import plan_margin

        return plan_margin(self._session, rack, _ratio("ratio", ratio))

    @translated()
    def plan_change_cancellation(self, rack: str) -> "CancellationPlan":
        """Plan the cancellation of a slot or margin change that timed out or was interrupted."""
        from esnode.sdk.power.slots import plan_cancellation

        return plan_cancellation(self._session, rack)

    @translated()
    def plan_join(
        self, node: str, slot: str, *, floor_watts: int | None = None, domain: str | None = None
    ) -> "JoinPlan":
        """Plan to add a node to its rack's budget and every domain above, or only to `domain`.

        The slot is created if needed. For a rack that is in no other domain, the agent must be a
        member of its budget.
        """
        from esnode.sdk.power.members import plan_join
        from esnode.sdk.power.wired_slots import wired_join

        floor = _optional_watts("floor_watts", floor_watts)
        return wired_join(self._session, plan_join(self._session, node, slot, floor, domain))

    @translated()
    def plan_limit(
        self,
        racks: str | Sequence[str] | None,
        watts: int | None = None,
        *,
        reason: str,
        reduce_ratio: float | Fraction | None = None,
        start: datetime | str = "now",
        until: datetime | str | None = None,
        duration_seconds: float | None = None,
        ramp_seconds: int = 0,
        is_daily: bool = False,
        is_mean: bool = False,
    ) -> "LimitPlan":
        """Plan a temporary limit. `apply` waits until it is met, unless it starts later.

        Args:
            racks: the racks, each of which gets the limit, or one other domain such as ``row:a``.
                None limits the total of all racks of the key.
            watts: the limit.
            reason: shown in the status and the timeline.
            reduce_ratio: instead of `watts`: the part of the budget to shed, e.g. 0.3.
            start: when the limit is met: a `datetime` with a zone, or text as for ``--from``.
            until: when recovery starts.
            duration_seconds: instead of `until`: at least 10.
            ramp_seconds: lower gradually for this long before `start`, and recover as slowly.
            is_daily: repeat at the same time every day. For a local time, pass text with a zone
                name; a `datetime` repeats in UTC.
            is_mean: limit each minute's metered mean draw instead of the caps.
        """
        from esnode.sdk.curtailment.limits import plan_limit

        if (watts is None) == (reduce_ratio is None):
            raise InvalidRequest("a limit needs exactly one of watts and reduce_ratio")
        if (until is None) == (duration_seconds is None):
            raise InvalidRequest("a limit needs exactly one of until and duration_seconds")
        if reduce_ratio == 0:
            raise InvalidRequest("reduce_ratio must be above 0")
        target = (
            _watts("watts", watts) if reduce_ratio is None else _ratio("reduce_ratio", reduce_ratio)
        )
        return plan_limit(
            self._session,
            None if racks is None else _names(racks),
            target,
            start=start,
            until=until,
            duration_seconds=duration_seconds,
            ramp_seconds=ramp_seconds,
            is_daily=is_daily,
            is_mean=is_mean,
            reason=reason,
        )

    @translated()
    def plan_limit_cancellation(
        self, limit_ids: str | Sequence[str] | None
    ) -> "LimitCancellationPlan":
        """Plan to end limits now; None selects all of this key's. Ended ones are skipped."""
        from esnode.sdk.curtailment.limits import plan_limit_cancellation

        return plan_limit_cancellation(
            self._session, None if limit_ids is None else _names(limit_ids)
        )

    @translated()
    def plan_drain(
        self, node: str, *, reason: str = "", gpu: int | str | None = None
    ) -> "DrainPlan":
        """Plan to migrate all jobs off a node and keep new ones away. No job is killed.

        Args:
            gpu: an index or a UUID, to drain only that GPU. The node must answer. If Slurm or
                Kubernetes still uses the GPU, the plan has a warning, and a wait for the drain
                raises `TimedOut`.
        """
        from esnode.sdk.jobs.drains import plan_drain
        from esnode.sdk.jobs.gpu_drains import plan_gpu_drain

        if gpu is not None:
            return plan_gpu_drain(self._session, node, gpu, reason)
        return plan_drain(self._session, node, reason)

    @translated()
    def plan_undrain(self, node: str, *, gpu: int | str | None = None) -> "Plan":
        """Plan to let a drained node run jobs again.

        Args:
            gpu: an index or a UUID, to end that GPU's drain instead. The plan's warnings name the
                faults that the GPU still has.
        """
        from esnode.sdk.jobs.drains import plan_undrain
        from esnode.sdk.jobs.gpu_drains import plan_gpu_undrain

        if gpu is not None:
            return plan_gpu_undrain(self._session, node, gpu)
        return plan_undrain(self._session, node)

    @translated()
    def plan_rates(self, **values: float | str | None) -> "RatesPlan":
        """Plan the prices of every node that sets none itself, as `config set --cluster` does.

        The plan's warnings name the nodes that override them, are too old, or do not answer.

        Args:
            values: `energy_price_per_kilowatt_hour`, `gpu_price_per_hour`, `energy_price_currency`
                or `carbon_intensity_grams_per_kilowatt_hour`. None removes a key.
        """
        from esnode.sdk.cluster.rates import plan_rates

        return plan_rates(self._session, values)

    @translated()
    def plan_gpu_acceptance(self) -> "GpuAcceptancePlan":
        """Plan to accept that GPUs were removed from the connected agent's node. Needs no key.

        Raises:
            Rejected: the node's driver does not list its GPUs now.
        """
        from esnode.sdk.cluster.gpu_acceptance import plan_gpu_acceptance

        return plan_gpu_acceptance(self._session)

    @translated()
    def plan_freeze(self, *, reason: str, rack: str | None = None) -> "FreezePlan":
        """Plan to fix every GPU at a static, equal limit, and to stop automatic actions.

        `apply` waits for the reachable nodes, and raises `Incomplete` if one is too old to follow.

        Args:
            reason: shown in status and alerts.
            rack: a rack, or a row, feed or site, whose present racks are frozen. Default: the
                whole cluster, including racks that are added later.
        """
        from esnode.sdk.curtailment.freeze import plan_freeze

        return plan_freeze(self._session, rack, reason)

    @translated()
    def plan_unfreeze(self, *, rack: str | None = None) -> "FreezePlan":
        """Plan to end every freeze of a rack or, without one, of all racks."""
        from esnode.sdk.curtailment.freeze import plan_unfreeze

        return plan_unfreeze(self._session, rack)

    @translated()
    def plan_recovery(
        self,
        *,
        powered_off: str | Sequence[str],
        evidence: str = "",
        replace_with: str | None = None,
        also_off: str | Sequence[str] = (),
        timeout_seconds: float = 60.0,
    ) -> "RecoveryPlan":
        """Plan to free the watts and names of dead nodes, and to resume their jobs elsewhere.

        An unreachable node may still draw power and run its jobs. Verify at its BMC or outlet that
        it is off before you apply the plan.

        Args:
            powered_off: the nodes to recover, by name or ID.
            evidence: how you verified that they are off; it is logged.
            replace_with: the node that takes the power slot; default: a new node of the same name.
            also_off: nodes that are powered off too, but stay members.
            timeout_seconds: how long to wait until the nodes are declared failed.
        """
        from esnode.sdk.cluster.recovery import plan_recovery

        check_seconds("timeout_seconds", timeout_seconds)
        return plan_recovery(
            self._session,
            _names(powered_off),
            also_off=_names(also_off),
            replace_with=replace_with,
            evidence=evidence,
            timeout_seconds=timeout_seconds,
        )

    @translated()
    def plan_job(self, spec: "Mapping[str, Any] | JobSpec", *, force: bool = False) -> "JobPlan":
        """Plan the submission of a job. Applying one plan twice submits one job.

        Args:
            spec: the fields of a job file.
            force: queue the job even if no node can run it.
        """
        from esnode.sdk.jobs.job_control import JobPlanner

        return JobPlanner(self._session, force=force).plan(spec)

    @translated()
    def plan_jobs(
        self, specs: "Iterable[Mapping[str, Any] | JobSpec]", *, force: bool = False
    ) -> "JobBatchPlan":
        """Plan the submission of many jobs, which is much faster than one plan for each.

        All are checked first. The plan's `submitted_ids` has the jobs that the agent has confirmed,
        also after an error. Its `uncertain_ids` has those whose request got no answer. Applying the
        plan again submits the rest, and no job twice.
        """
        from esnode.sdk.jobs.job_batches import plan_jobs

        return plan_jobs(self._session, specs, force=force)

    @translated()
    def plan_job_update(
        self, job: str, changes: "Mapping[str, Any]", *, restart: bool = False, force: bool = False
    ) -> "UpdatePlan":
        """Plan to correct your own queued, stopped or failed job.

        Args:
            job: a name or an ID.
            changes: a job file's `command`, `environment`, `devices`, `cpus`, `memory`,
                `time_limit` or `retries`. Variables change one by one, and None removes one.
            restart: let a training start over, as the hook does after a new command.
            force: update the job even if no node can run it.
        """
        from esnode.sdk.jobs.job_search import locate_for_change
        from esnode.sdk.jobs.job_update import plan_update

        located = locate_for_change(self._session, job)
        return plan_update(located, changes, restart=restart, force=force)

    @translated()
    def plan_job_stop(self, job: str, *, requeue: bool = False, reason: str = "") -> "StopPlan":
        """Plan the graceful stop of a job on any node, by name or ID. It can be resumed."""
        from esnode.sdk.jobs.job_control import plan_stop

        return plan_stop(self._session, job, "requeue" if requeue else "end", reason)

    @translated()
    def plan_job_cancellation(
        self, job: str, *, reason: str = "cancelled", delete_files: bool = False
    ) -> "StopPlan":
        """Plan to end a job without a checkpoint. It cannot be resumed.

        `delete_files` also deletes the job's private directory and logs, even if it has ended.
        """
        from esnode.sdk.jobs.job_control import plan_file_deletion, plan_stop

        if delete_files:
            return plan_file_deletion(self._session, job, reason)
        return plan_stop(self._session, job, "cancel", reason)

    @translated()
    def plan_job_resume(self, job: str, *, restart: bool = False) -> "ResumePlan":
        """Plan to queue a stopped or failed job again; `restart` lets it start over."""
        from esnode.sdk.jobs.job_control import plan_resume

        return plan_resume(self._session, job, restart=restart)

    @translated()
    def plan_migration(self, job: str, *, to: str | None = None) -> "MigrationPlan":
        """Plan the migration of a job to a node; default: the best-scoring one."""
        from esnode.sdk.jobs.migration import plan_migration

        return plan_migration(self._session, job, to)

    @translated()
    def wait_for_job(
        self, job: str, *, timeout_seconds: float, on_progress: OnProgress | None = None
    ) -> "JobStatus":
        """Wait until a job ends, on any node, and return it. Check its ``result``.

        A name or a pattern covers the same jobs as in `esnode job wait`. Of several jobs, the first
        that did not succeed is returned, or else the latest. Corrected and old failures are
        left out, and reported as notes.

        Raises:
            TimedOut: a job has not ended; it continues.
        """
        from esnode.base.clock import monotonic_seconds
        from esnode.sdk.jobs.wait_selection import check_unambiguous, select_for_wait
        from esnode.sdk.jobs.waiting import JobWatch, ended_jobs

        check_seconds("timeout_seconds", timeout_seconds)
        report = on_progress or self._session.on_progress or (lambda progress: None)
        deadline_seconds = monotonic_seconds() + timeout_seconds
        selection = select_for_wait(self._session, [job], deadline_seconds=deadline_seconds)
        check_unambiguous(job, selection)
        for message in selection.notes:
            report(Progress(kind="note", message=message))
        watches = [JobWatch.of(self._session, located) for located in selection.jobs]
        documents = list(
            ended_jobs(
                watches,
                timeout_seconds,
                lambda watch: report(Progress(kind="waiting", message=watch.status_text)),
                deadline_seconds=deadline_seconds,
            )
        )
        unsuccessful = (document for document in documents if document["result"] != "succeeded")
        return cast("JobStatus", next(unsuccessful, documents[-1]))


def session_of(operator: Operator) -> Session:
    """Return an operator's session, for a command that needs more than the public methods."""
    return operator._session


def _names(names: str | Sequence[str]) -> Sequence[str]:
    return [names] if isinstance(names, str) else names


def _breaker(table: Mapping[str, float | str] | None) -> "Breaker | None":
    from esnode.base.inputs.errors import BadValue
    from esnode.power.wiring.table import read_breaker_table

    try:
        return None if table is None else read_breaker_table(table)
    except BadValue as error:
        raise InvalidRequest(str(error)) from None


def _peak(value: int | Literal["breaker"] | None) -> int | Literal["breaker"] | None:
    return "breaker" if value == "breaker" else _optional_watts("peak_watts", value)


def _optional_watts(name: str, value: object) -> int | None:
    return None if value is None else _watts(name, value)


def _watts(name: str, value: object) -> int:
    from esnode.power.budgets.quantities import BadQuantity, read_watts

    try:
        return read_watts(value)
    except BadQuantity as error:
        raise InvalidRequest(f"{name} {error}") from None


def _ratio(name: str, value: float | Fraction) -> Fraction:
    if not 0 <= value <= 1:
        raise InvalidRequest(f"{name} must be between 0 and 1, not {value}")
    return Fraction(str(value))  # 0.3 means 3/10, not the nearest binary fraction
