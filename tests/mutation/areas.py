"""Lists the safety-critical code that is mutated, and the tests that should catch its mutants."""

from typing import NamedTuple


class Area(NamedTuple):
    modules: tuple[str, ...]
    tests: tuple[str, ...] = (
        "cluster",
        "esnode/cluster_jobs",
        "esnode/migration",
        "esnode/power",
        "esnode/workloads",
    )
    """The area's tests, as files and folders in `tests/unit`."""


AREAS = {
    "ledger": Area(
        modules=(
            "cluster.rack.ledger.account",
            "cluster.rack.ledger.closing",
            "cluster.rack.ledger.ledger",
            "cluster.rack.ledger.rollback_detection",
            "cluster.rack.ledger.transfers",
        )
    ),
    "actuator": Area(modules=("cluster.rack.actuator", "esnode.power.enforce.cap_writer")),
    "rack-power": Area(
        modules=(
            "cluster.rack._minute_account",
            "cluster.rack._regulation",
            "cluster.rack.power",
            "cluster.rack.power_domain",
        ),
        tests=("cluster/rack",),
    ),
    "setter": Area(
        modules=("esnode.power.enforce.setter.setter", "esnode.power.plan.device_limits"),
        tests=("esnode/power/enforce", "esnode/power/plan"),
    ),
    "reserve": Area(
        modules=(
            "esnode.power.measure._frozen_meter",
            "esnode.power.measure.node_meter_check",
            "esnode.power.measure.uncapped_estimate",
            "esnode.power.plan._reserve_learner",
            "esnode.power.plan.draw_feedback",
            "esnode.power.plan.external_writers",
        ),
        tests=("esnode/power/plan", "esnode/power/measure"),
    ),
    "gate": Area(modules=("esnode.power.gate",)),
    "ownership": Area(
        modules=(
            "cluster.rack.migration.destination",
            "cluster.rack.migration.ownership",
            "cluster.rack.migration.source",
        )
    ),
    "job-table": Area(
        modules=("esnode.workloads._model.state",),
        tests=("esnode/workloads/model", "esnode/cluster_jobs", "esnode/migration/transfer"),
    ),
    "recovery": Area(
        modules=("esnode._cluster_jobs.recovery.recovery",), tests=("esnode/cluster_jobs",)
    ),
    "unknown": Area(
        modules=(
            "esnode.metrics.model",
            "esnode.telemetry.derive.counters",
            "esnode.telemetry.derive.power",
        ),
        tests=("esnode/metrics", "esnode/telemetry/derive"),
    ),
    "outcomes": Area(modules=("esnode.workloads._model.outcome",)),
    "signatures": Area(
        modules=(
            "cluster.base.signatures",
            "cluster.gossip.envelope",
            "cluster.gossip.statements",
        )
    ),
    "circuits": Area(
        modules=(
            "cluster.rack.ledger._portions",
            "esnode.power._currents.overload",
            "esnode.power._wiring.busway",
            "esnode.power._wiring.electrical",
            "esnode.power._wiring.ledgers",
            "esnode.power._wiring.ratings",
            "esnode.power._wiring.steps",
            "esnode.power._wiring.wanted",
        ),
        tests=(
            "esnode/power/wiring",
            "esnode/power/currents",
            "cluster/rack/ledger/test_circuit_records.py",
            "esnode/power/site",
            "esnode/power/admin",
        ),
    ),
    "feeds": Area(
        modules=(
            "cluster.rack._feeds",
            "cluster.rack.ledger._fallback",
            "esnode.power._wiring.second_feed",
            "esnode.power.rack._fallbacks",
        ),
        tests=(
            "esnode/power/wiring",
            "esnode/power/admin",
            "esnode/power/rack",
            "cluster/rack/ledger/test_circuit_records.py",
            "cluster/rack/test_feed_watch.py",
        ),
    ),
    "roles": Area(
        modules=(
            "esnode.api._access.guard",
            "esnode.api._access.requests",
            "esnode.readings._routes.table",
        ),
        tests=("esnode/api",),
    ),
    "queue": Area(
        modules=(
            "cluster.rack.migration._queue_rules",
            "esnode.workloads._model.user_limits",
            "esnode.workloads.scheduler._cluster_order",
        ),
        tests=(
            "cluster/rack/migration/test_queue_rules.py",
            "esnode/workloads/model/test_user_limits.py",
            "esnode/workloads/placement/test_cluster_queue.py",
            "esnode/workloads/scheduler/test_cluster_order.py",
        ),
    ),
    "retries": Area(
        modules=(
            "esnode.migration._transfer._failures",
            "esnode.migration._transfer.backoff",
            "esnode.workloads._model.crashes",
        ),
        tests=("esnode/migration/transfer", "esnode/workloads/model/test_crashes.py"),
    ),
    "inbound": Area(
        modules=("esnode.migration._transfer.admission", "esnode.migration._transfer.inbound"),
        tests=("esnode/migration/transfer",),
    ),
}
