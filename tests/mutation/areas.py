"""Lists the safety-critical code that is mutated, and the tests that should catch its mutants."""

from typing import NamedTuple


class Area(NamedTuple):
    modules: tuple[str, ...]
    tests: tuple[str, ...] = (
        "cluster",
        "esnode/power",
        "esnode/jobs",
    )
    """The area's tests, as files and folders in `tests/unit`."""


AREAS = {
    "ledger": Area(
        modules=(
            "cluster.power.ledger.account",
            "cluster.power.ledger.closing",
            "cluster.power.ledger.ledger",
            "cluster.power.ledger.rollback_detection",
            "cluster.power.ledger.transfers",
        )
    ),
    "actuator": Area(modules=("cluster.power.actuator", "esnode.power.enforce.cap_writer")),
    "rack-power": Area(
        modules=(
            "cluster.power.lasting_load",
            "cluster.power.minute_account",
            "cluster.power.regulation",
            "cluster.power.rack_power",
            "cluster.power.domain",
        ),
        tests=("cluster/power",),
    ),
    "setter": Area(
        modules=("esnode.power.enforce.setter.setter", "esnode.power.plan.device_limits"),
        tests=("esnode/power/enforce", "esnode/power/plan"),
    ),
    "reserve": Area(
        modules=(
            "esnode.power.measure.frozen_meter",
            "esnode.power.measure.node_meter_check",
            "esnode.power.measure.uncapped_estimate",
            "esnode.power.plan.reserve_learner",
            "esnode.power.plan.draw_feedback",
            "esnode.power.plan.external_writers",
        ),
        tests=("esnode/power/plan", "esnode/power/measure"),
    ),
    "gate": Area(modules=("esnode.power.gate",)),
    "ownership": Area(
        modules=(
            "cluster.migration.destination",
            "cluster.migration.ownership",
            "cluster.migration.source",
        )
    ),
    "job-table": Area(
        modules=("esnode.jobs.model.state",),
        tests=("esnode/jobs/model", "esnode/jobs/cluster", "esnode/jobs/migration"),
    ),
    "recovery": Area(
        modules=("esnode.jobs.cluster.recovery.recovery",), tests=("esnode/jobs/cluster",)
    ),
    "unknown": Area(
        modules=(
            "esnode.telemetry.metrics.model",
            "esnode.telemetry.derive.counters",
            "esnode.telemetry.derive.power",
        ),
        tests=("esnode/telemetry/metrics", "esnode/telemetry/derive"),
    ),
    "outcomes": Area(modules=("esnode.jobs.model.outcome",)),
    "signatures": Area(
        modules=(
            "cluster.base.signatures",
            "cluster.gossip.envelope",
            "cluster.gossip.statements",
        )
    ),
    "circuits": Area(
        modules=(
            "cluster.power.ledger.portions",
            "esnode.power.currents.overload",
            "esnode.power.wiring.busway",
            "esnode.power.wiring.electrical",
            "esnode.power.wiring.ledgers",
            "esnode.power.wiring.ratings",
            "esnode.power.wiring.steps",
            "esnode.power.wiring.wanted",
        ),
        tests=(
            "esnode/power/wiring",
            "esnode/power/currents",
            "cluster/power/ledger/test_circuit_records.py",
            "esnode/power/site",
            "esnode/power/budgets",
        ),
    ),
    "feeds": Area(
        modules=(
            "cluster.power.feeds",
            "cluster.power.ledger.fallback",
            "esnode.power.wiring.second_feed",
            "esnode.power.rack.fallbacks",
        ),
        tests=(
            "esnode/power/wiring",
            "esnode/power/budgets",
            "esnode/power/rack",
            "cluster/power/ledger/test_circuit_records.py",
            "cluster/power/test_feed_watch.py",
        ),
    ),
    "roles": Area(
        modules=(
            "esnode.agent.api.access.guard",
            "esnode.agent.api.access.requests",
            "esnode.model.routes.table",
        ),
        tests=("esnode/agent/api",),
    ),
    "queue": Area(
        modules=(
            "cluster.migration.queue_rules",
            "esnode.jobs.model.user_limits",
            "esnode.jobs.placement.rules.cluster_order",
        ),
        tests=(
            "cluster/migration/test_queue_rules.py",
            "esnode/jobs/model/test_user_limits.py",
            "esnode/jobs/placement/test_cluster_queue.py",
            "esnode/jobs/placement/rules/test_cluster_order.py",
        ),
    ),
    "retries": Area(
        modules=(
            "esnode.jobs.migration.failures",
            "esnode.jobs.migration.backoff",
            "esnode.jobs.model.crashes",
        ),
        tests=("esnode/jobs/migration", "esnode/jobs/model/test_crashes.py"),
    ),
    "inbound": Area(
        modules=("esnode.jobs.migration.admission", "esnode.jobs.migration.inbound"),
        tests=("esnode/jobs/migration",),
    ),
}
