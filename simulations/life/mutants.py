"""Faults that were fixed or avoided, put in. The invariants must detect every one."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import trio
import trio.lowlevel

from cluster.base.structs import replace
from esnode.jobs.cluster.queue.predecessor_outcomes import Outcome
from esnode.jobs.model.records import Result
from esnode.power.mode import NOT_SET
from esnode.sdk.jobs.run_selection import RunSelection
from simulations.life.sandbox import do_nothing, patch


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """A former fault, and the function that puts it into this process."""

    summary: str
    inject: Callable[[], object]


def _wrap(target: str, wrapper: Callable[..., object]) -> None:
    """Route calls through `wrapper`, whose first argument is the original function."""
    original: object = patch(target, lambda *given, **named: wrapper(original, *given, **named))


def _check_only_live_members() -> None:
    def only_live(update: Callable[..., Any], versions: object, host: Any) -> list[Any]:
        live = {member.node_id for member in host.view().gossip.members if member.is_live}
        return [member for member in update(versions, host) if member.identity.node_id in live]

    _wrap("esnode.federation.member_versions:MemberVersions.update", only_live)


_COPIES = "esnode.insights.accounting.copies"
_FILE_INDEX = f"{_COPIES}.selection:FileIndex"


def _forget_file_owners() -> None:
    def without_owners(init: Callable[..., None], index: Any, pages: Mapping[str, Any]) -> None:
        init(index, pages)
        index.owners.clear()

    _wrap(f"{_FILE_INDEX}.__init__", without_owners)


def _count_copies_of_older_agents() -> None:
    def only_named_files(init: Callable[..., None], index: Any, pages: Mapping[str, Any]) -> None:
        init(index, pages)
        index.owners = {file: node for file, node in index.owners.items() if pages[node].file}

    _wrap(f"{_FILE_INDEX}.__init__", only_named_files)


def _ignore_rows() -> None:
    _wrap(
        "cluster.power.domain:PowerDomain.ceiling_watts",
        lambda ceiling, domain, *given: (
            10_000 if domain.domain_id.startswith("row:") else ceiling(domain, *given)
        ),
    )


def _grade_without_caps() -> None:
    _wrap(
        "esnode.power.report.domain.enforcement:grade_enforcement",
        lambda grade, *given, **named: grade(*given, **named | {"limit_watts": None}),
    )


def _check_until_the_last_sample() -> None:
    def check(
        report: Callable[..., object], rack: str, record: Any, *given: object, **_: object
    ) -> object:
        if record is not None:
            record.unrecorded_seconds = 0.0
        return report(rack, record, *given, now_unix_seconds=record and record.sampled_unix_seconds)

    _wrap("esnode.power.curtailment.occurrence:report_rack", check)


def _grade_by_reported_caps() -> None:
    _wrap(
        "esnode.power.report.status_limits:check_caps_within_limit",
        lambda check, watts, config, domain, _: check(watts, config, domain, None),
    )


def _back_up_in_the_same_rack() -> None:
    def rank(ranked_peers: Callable[..., list[Any]], sender: Any) -> list[object]:
        return sorted(ranked_peers(sender), key=lambda peer: peer.rack != sender.peers.own().rack)

    patch("esnode.jobs.cluster.recovery.backup_sender:BackupSender._is_remote", lambda *_: False)
    _wrap("esnode.jobs.cluster.recovery.backup_sender:BackupSender._ranked_peers", rank)


def _close_backups_once() -> None:
    def once(due_closings: Callable[..., object], sender: Any, present: object) -> object:
        due = due_closings(sender, present)
        sender._closing.clear()
        return due

    async def skip(store: object) -> None:
        await trio.lowlevel.checkpoint()

    _wrap("esnode.jobs.cluster.recovery.backup_sender:BackupSender._due_closings", once)
    patch("esnode.jobs.cluster.recovery.backup_store:BackupStore._reconcile_appeared", skip)


def _open_gate_at_start() -> None:
    def update(original: Callable[..., None], gate: Any, reason: str, **named: bool) -> None:
        original(gate, "" if reason == NOT_SET else reason, **named)

    _wrap("esnode.power.gate:PowerGate.update", update)


def _ignore_limits_on_rows() -> None:
    _wrap(
        "cluster.power.rack_power:RackPower.apply_limits",
        lambda apply, power, limits, *given, domain_id: apply(
            power, [] if domain_id.startswith("row:") else limits, *given, domain_id=domain_id
        ),
    )


def _never_age_feed_readings() -> None:
    _wrap(
        "esnode.power.rack.rack_state:newest_readings",
        lambda newest, reports: newest((report, 0.0) for report, _ in reports),
    )


def _ignore_absent_nodes() -> None:
    for module in ("limit_enforcer", "continuous_budget"):
        patch(f"cluster.power.{module}:highest_draw_watts", lambda *_: 0)


def _keep_circuits_raised() -> None:
    _wrap(
        "esnode.power.rack.rack_state:fallback_limits",
        lambda limits, config, active: (
            () if config.fallback and config.fallback.follows else limits(config, active)
        ),
    )


def _let_last_budget_win() -> None:
    _wrap(
        "cluster.power.ledger.domain_config:_Budgets._lowest",
        lambda lowest, budgets, records: lowest(
            budgets, [max(records, key=lambda signed: signed.record.sequence)]
        ),
    )


def _need_ledger_and_slot() -> None:
    _wrap(
        "esnode.power.mode:_owes_cap",
        lambda owes_cap, facts: facts.has_ledger and owes_cap(replace(facts, has_ledger=False)),
    )


def _forget_stored_token() -> None:
    _wrap(
        "cluster.migration.source:MigrationSource.__init__",
        lambda initialize, source, plan, **_: initialize(source, plan),
    )


def _add_stale_readings() -> None:
    module = "esnode.power.measure.external_meters.history"
    patch(
        f"{module}:SamePeriodSum.update",
        lambda _, polls, now: sum(poll.watts for poll in polls.values()),
    )


def _keep_shares_at_shutdown() -> None:
    patch(
        "esnode.power.node.controller:PowerController.return_shares",
        do_nothing,
    )


def _take_throttled_draw_for_demand() -> None:
    _wrap(
        "esnode.power.measure.demand.hold:DemandHold.observe",
        lambda observe, *given, **named: observe(*given, **named | {"is_throttled": False}),
    )


def _store_budget_as_confirmation() -> None:
    def update(original: Callable[..., bool], store: object, configs: Any, rows: Any) -> bool:
        signed = {config.domain_id: config for config in configs}
        claimed = {
            key: SimpleNamespace(row=SimpleNamespace(version=signed[key[0]].version))
            for key in rows
            if key[0] in signed
        }
        return original(store, signed.values(), claimed)

    _wrap("esnode.power.rack.confirmations:ConfirmationStore.update", update)


def _vacate_busy_node() -> None:
    is_vacant = patch(
        "esnode.power.node.departure:Departure.is_vacant",
        property(lambda self: self._is_drained if self.stop is None else is_vacant.fget(self)),
    )


def _ignore_success_during_stop() -> None:
    def result(original: Callable[..., Result], job: Any, end: Any) -> Result:
        return original(job, replace(end, is_own=False) if job.stop else end)

    _wrap("esnode.jobs.model.outcome:_result", result)


def _stop_without_saving() -> None:
    async def saved(*_: object, **__: object) -> bool:
        return True

    patch("esnode.jobs.process.runner:JobRunner._request_checkpoint", saved)


def _start_jobs_during_shutdown() -> None:
    def start(original: Callable[..., None], manager: Any, *given: object) -> None:
        manager._shutdown_monotonic_seconds = None
        original(manager, *given)

    patch("esnode.jobs.manager:WorkloadManager.stop_starting", lambda *_: None)
    _wrap("esnode.jobs.manager:WorkloadManager._start_runner", start)


def _count_wall_time() -> None:
    patch(
        "esnode.jobs.model.state:_used_seconds",
        lambda job, record: job.run_seconds(record.at_unix_seconds),
    )


def _back_up_no_update() -> None:
    for module in ("backups", "backup_sender", "reclaim"):
        patch(f"esnode.jobs.cluster.recovery.{module}:update_count", lambda _: 0)


def _returning(target: str, value: object) -> Callable[[], object]:
    return lambda: patch(target, lambda *_, **__: value)


MUTANTS: Mapping[str, Mutant] = {
    "cluster-price-unread": Mutant(
        summary="an agent does not follow the prices in the operator log",
        inject=_returning("esnode.federation.rate_records:ClusterRates.follow", False),
    ),
    "observer-loses-ledger": Mutant(
        summary="a node that only observed counts its ledger as lost",
        inject=_returning("esnode.power.node.controller:has_gate_file", False),
    ),
    "budget-raises-site-limit": Mutant(
        summary="a budget ignores the limit that the site had set",
        inject=_returning("esnode.power.plan.device_limits:PowerDevices.original_watts", None),
    ),
    "grade-ignores-caps": Mutant(
        summary="caps above the budget can be grade A", inject=_grade_without_caps
    ),
    "older-member-forgotten": Mutant(
        summary="an older member that is down blocks no command", inject=_check_only_live_members
    ),
    "revocation-revives-limits": Mutant(
        summary="removing a key revives the limits that it cancelled",
        inject=_returning("esnode.sdk.base.log:renewed_cancellations", ()),
    ),
    "gap-counts-as-met": Mutant(
        summary="a limit's record that stops early counts as complete",
        inject=_check_until_the_last_sample,
    ),
    "low-caps-count-as-met": Mutant(
        summary="a limit counts as met while a node that has not confirmed it still has a low cap",
        inject=_grade_by_reported_caps,
    ),
    "backup-in-same-rack": Mutant(
        summary="a job's backup goes to its own rack", inject=_back_up_in_the_same_rack
    ),
    "end-announced-once": Mutant(
        summary="a backup's holder that is down misses the job's end", inject=_close_backups_once
    ),
    "stop-drops-backup": Mutant(
        summary="a job loses its backup when its user stops it",
        inject=_returning("esnode.jobs.cluster.recovery.backup_sender:stopped_state", ""),
    ),
    "freeze-keeps-shares": Mutant(
        summary="frozen nodes keep the unequal shares that they have",
        inject=_returning("cluster.power.rebalancing:imbalance", ({}, {})),
    ),
    "freeze-uses-peak": Mutant(
        summary="a frozen node uses all that its shares allow",
        inject=_returning("esnode.power.node.governor:static_watts", 10_000),
    ),
    "cap-ignores-row": Mutant(
        summary="a node's cap follows its rack and the site, but not its row", inject=_ignore_rows
    ),
    "limits-not-persisted": Mutant(
        summary="temporary limits are not written to disk",
        inject=_returning("cluster.node.state_store:retain_limit_records", ()),
    ),
    "gate-opens-early": Mutant(
        summary="a starting governor opens the gate before its cap is set",
        inject=_open_gate_at_start,
    ),
    "cap-ignores-row-limit": Mutant(
        summary="the governor ignores temporary limits on rows", inject=_ignore_limits_on_rows
    ),
    "apply-undoes-cuts": Mutant(
        summary="site apply always undoes cuts",
        inject=lambda: patch("esnode.sdk.power.site:within_cut", lambda *budget, **_: budget),
    ),
    "apply-raises-early": Mutant(
        summary="site apply raises without waiting for its cuts",
        inject=_returning("esnode.sdk.power.site:SitePlan._bounds_before_raising", ()),
    ),
    "lost-feed-unnoticed": Mutant(
        summary="a fallback stays lifted whatever the meters show",
        inject=_returning("cluster.power.feeds:FeedWatch.update", ""),
    ),
    "feed-reading-never-ages": Mutant(
        summary="a gossiped reading of a feed stays fresh", inject=_never_age_feed_readings
    ),
    "absent-agent-keeps-second-feed": Mutant(
        summary="a rack stays above its rating while an agent is absent",
        inject=_ignore_absent_nodes,
    ),
    "circuits-ignore-lost-feed": Mutant(
        summary="phases and banks stay above their ratings after a lost feed",
        inject=_keep_circuits_raised,
    ),
    "last-budget-wins": Mutant(
        summary="of concurrent budgets, the last applies", inject=_let_last_budget_win
    ),
    "gate-needs-ledger-and-slot": Mutant(
        summary="a node that returns to shadow mode opens its gate", inject=_need_ledger_and_slot
    ),
    "handover-ignores-unheard": Mutant(
        summary="the site's limits are lifted before every peer was heard",
        inject=lambda: patch("esnode.power.node.handover:SILENT_SECONDS", -1.0),
    ),
    "token-forgotten": Mutant(
        summary="a migration resumes without its stored token", inject=_forget_stored_token
    ),
    "supplies-never-fail": Mutant(
        summary="a node's portions assume that all its supplies work",
        inject=_returning("esnode.power.wiring.electrical:spare_count", 0),
    ),
    "phases-not-rotated": Mutant(
        summary="a rack's phases count on the busway's lines of the same names",
        inject=lambda: _wrap(
            "esnode.power.wiring.busway:connected_phases",
            lambda connected, wiring: connected(replace(wiring, lines=())),
        ),
    ),
    "intent-unsigned": Mutant(
        summary="a site file that is applied in part looks healthy",
        inject=_returning("esnode.sdk.power.site:sign_intent", None),
    ),
    "stale-readings-added": Mutant(
        summary="a dead meter's last reading counts beside a new one", inject=_add_stale_readings
    ),
    "confirmations-forgotten": Mutant(
        summary="after an outage, an absent node counts at the highest budget ever signed",
        inject=_returning("esnode.power.rack.confirmations:ConfirmationStore.load", None),
    ),
    "budget-marker-unread": Mutant(
        summary="a node with a blank state directory runs uncapped",
        inject=lambda: patch("esnode.power.enforce.budget_marker:BudgetMarker.load", do_nothing),
    ),
    "shutdown-keeps-shares": Mutant(
        summary="a node takes its shares with it", inject=_keep_shares_at_shutdown
    ),
    "usage-loss-forgotten": Mutant(
        summary="the report is complete after the usage file was damaged",
        inject=_returning("esnode.insights.accounting.recorder:UsageRecorder._note_loss", None),
    ),
    "usage-copy-beside-its-file": Mutant(
        summary="a report counts a copy although its node answers", inject=_forget_file_owners
    ),
    "rolled-back-usage-twice": Mutant(
        summary="a report counts the copy of an older agent, which does not name its file",
        inject=_count_copies_of_older_agents,
    ),
    "usage-copies-unread": Mutant(
        summary="a report reads no copies", inject=_returning(f"{_FILE_INDEX}.ownerless", [])
    ),
    "stop-leaves-copy-behind": Mutant(
        summary="an agent stops without completing its copies",
        inject=lambda: patch(f"{_COPIES}.sender:CopySender.finish", do_nothing),
    ),
    "throttled-draw-is-demand": Mutant(
        summary="a throttled GPU's demand is its draw", inject=_take_throttled_draw_for_demand
    ),
    "budget-counts-as-confirmed": Mutant(
        summary="the signed budget is stored as each member's confirmation",
        inject=_store_budget_as_confirmation,
    ),
    "busy-node-is-vacant": Mutant(
        summary="a drained node gives up its watts although it is busy", inject=_vacate_busy_node
    ),
    "every-job-restarts": Mutant(
        summary="every interrupted job starts again",
        inject=_returning("esnode.jobs.model.outcome:may_restart_after_interruption", True),
    ),
    "stop-hides-success": Mutant(
        summary="a job that succeeds during a stop or migration is not recorded as succeeded",
        inject=_ignore_success_during_stop,
    ),
    "stop-without-saving": Mutant(
        summary="a job is not asked to save before a stop", inject=_stop_without_saving
    ),
    "shutdown-ignores-jobs": Mutant(
        summary="a shutdown neither saves nor requeues the jobs",
        inject=lambda: patch("esnode.jobs.manager:WorkloadManager.shut_down", do_nothing),
    ),
    "shutdown-starts-jobs": Mutant(
        summary="a queued job starts during a shutdown", inject=_start_jobs_during_shutdown
    ),
    "outage-counts-as-run-time": Mutant(
        summary="an outage uses up a job's time limit", inject=_count_wall_time
    ),
    "crashes-uncounted": Mutant(
        summary="a job that crashes its node starts again at every boot",
        inject=_returning("esnode.jobs.model.outcome:_crashes", 0),
    ),
    "clock-step-ends-limit": Mutant(
        summary="a step of the wall clock ends a running limit",
        inject=_returning("esnode.power.rack.limit_clock:LimitClock._running_at", {}),
    ),
    "predecessors-ignored": Mutant(
        summary="a job starts without waiting for its predecessors",
        inject=_returning(
            "esnode.jobs.cluster.queue.predecessor_watch:PredecessorWatch._outcome",
            Outcome.SUCCEEDED,
        ),
    ),
    "at-most-per-node": Mutant(
        summary="each node applies --at-most to its own jobs alone",
        inject=_returning("esnode.jobs.cluster.queue.queue_exchange:QueueExchange._partners", []),
    ),
    "silent-jobs-uncounted": Mutant(
        summary="a job loses its place in --at-most while its agent is down",
        inject=_returning("esnode.jobs.cluster.queue.silent_jobs:SilentJobs.by_node", {}),
    ),
    "silent-jobs-forgotten": Mutant(
        summary="a restarted agent does not look for the backups of a silent node's jobs",
        inject=_returning("esnode.jobs.cluster.queue.silent_jobs:_may_run", False),
    ),
    "shared-room-unordered": Mutant(
        summary="freed room on a shared GPU goes to the next job of the GPU's own node",
        inject=_returning("esnode.jobs.placement.rules.shared_order:allowed_bytes", 0),
    ),
    "new-shared-gpu-unordered": Mutant(
        summary="a node's own jobs fill a GPU in the pass in which it becomes shared",
        inject=_returning("esnode.jobs.placement.local_scheduler:_joining_new_gpus", set()),
    ),
    "retry-moves-early": Mutant(
        summary="a job that waits for its retry moves to another node, and starts at once",
        inject=_returning("esnode.jobs.cluster.queue.cluster_scheduler:retry_in_seconds", 0.0),
    ),
    "time-limit-is-no-end": Mutant(
        summary="--after-any waits for a job that was stopped at its time limit",
        inject=_returning("esnode.jobs.cluster.recovery.reclaim:limit_reason", None),
    ),
    "backup-misses-update": Mutant(
        summary="an update does not renew the job's backup", inject=_back_up_no_update
    ),
    "queues-not-shared": Mutant(
        summary="each node serves its own queue first",
        inject=lambda: patch(
            "esnode.jobs.cluster.queue.queue_exchange:QueueExchange._partners", lambda _: []
        ),
    ),
    "wide-job-holds-nothing": Mutant(
        summary="small jobs take each GPU that a wide job waits for",
        inject=_returning("esnode.jobs.placement.rules.cluster_order:QueueState._node_to_hold", ""),
    ),
    "backfill-ignores-limits": Mutant(
        summary="a job of any length takes the GPUs that a wide job holds",
        inject=_returning("esnode.jobs.placement.rules.cluster_order:ends_before", True),
    ),
    "extension-delays-holder": Mutant(
        summary="a backfilled job may raise its limit beyond the holder's start",
        inject=_returning("esnode.jobs.placement.local_scheduler:first_passed", None),
    ),
    "waiting-jobs-stay": Mutant(
        summary="a job whose turn has come on another node is not sent there",
        inject=_returning("esnode.jobs.placement.cluster_queue:ClusterQueue.may_ask", False),
    ),
    "leaving-job-claims-nothing": Mutant(
        summary="a job on a drained node moves only to a GPU that no queued job wants",
        inject=_returning("esnode.jobs.placement.cluster_queue:ClusterQueue.set_leaving", None),
    ),
    "wait-covers-one-job": Mutant(
        summary="a wait for a name ends with the first job of that name",
        inject=lambda: patch(
            "esnode.sdk.jobs.wait_selection:select_runs",
            lambda runs, *_, **__: RunSelection(sorted(runs)[-1:], {}, []),
        ),
    ),
    "wait-hides-failures": Mutant(
        summary="a wait leaves out a job that failed before the wait began",
        inject=lambda: patch(
            "esnode.sdk.jobs.run_selection:_correction", lambda failure, runs, _: runs[-1]
        ),
    ),
    "wait-stays-on-one-node": Mutant(
        summary="a wait does not search for a job whose node is silent",
        inject=_returning("esnode.sdk.jobs.waiting:JobWatch._switch_to_later_owner", False),
    ),
    "account-forgets-debt": Mutant(
        summary="the minute's account lets a burst last, whatever the pool has used",
        inject=_returning("cluster.power.minute_account:MinuteAccount._extra_ratios", [1.0]),
    ),
    "stop-keeps-burst": Mutant(
        summary="an agent that stops cleanly leaves the cap of a burst",
        inject=_returning("cluster.power.regulation:Regulation.prepare_stop", None),
    ),
    "reserve-decays-without-evidence": Mutant(
        summary="the learned reserve falls towards the least that the meter proves",
        inject=_returning("esnode.power.plan.reserve_learner:_most_watts", 0.0),
    ),
    "restart-forgets-reserve": Mutant(
        summary="an agent starts with the configured reserve",
        inject=_returning("esnode.power.measure.chassis:NodeChassis.inherit_reserve", None),
    ),
    "gpus-forgotten-at-boot": Mutant(
        summary="an agent expects only the GPUs that it finds",
        inject=lambda: patch(
            "esnode.agent.expected_gpus:ExpectedGpus.with_expectations", lambda _, reading: reading
        ),
    ),
    "acceptance-keeps-gpu-count": Mutant(
        summary="power control still waits for a GPU whose removal was accepted",
        inject=_returning("esnode.agent.api.routes.expected_gpus:forget_gpu_count", None),
    ),
    "gpu-drain-unread": Mutant(
        summary="a drained GPU still gets jobs",
        inject=_returning("esnode.agent.assembly.migration:gpu_drain_reasons", {}),
    ),
    "renaming-reopens-gpu": Mutant(
        summary="a GPU's drain ends with its node's old name",
        inject=_returning("esnode.sdk.cluster.recovery:plan_inherited_drains", []),
    ),
    "renaming-leaves-slot": Mutant(
        summary="a renamed node does not get the slot of its old name",
        inject=_returning("esnode.sdk.cluster.recovery:_replacement", None),
    ),
    "reboot-unnoticed": Mutant(
        summary="a process of a later boot holds a job back",
        inject=_returning("esnode.jobs.process.runner:JobRunner.has_rebooted", False),
    ),
}
