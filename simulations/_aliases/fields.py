"""Per module and dataclass: released fields, and the names that the source declares."""

FIELDS: dict[str, dict[str, dict[str, str]]] = {
    "simulations.migration.chaos": {
        "MigrationHost": {"life": "incarnation"},
    },
    "simulations.migration.node": {
        "MigrationNode": {"book": "job_table", "trips": "migrations"},
    },
    "simulations.migration.types": {
        "PendingReply": {"trip": "migration_id"},
        "SentMessage": {"trip": "migration_id"},
    },
    "simulations.node": {
        "Node": {"papers": "records", "told": "effect_log"},
    },
    "simulations.power.bounded_model": {
        "Plan": {"decrees": "sign_commands"},
        "PlannedTransfer": {"giver": "donor"},
    },
    "simulations.power.bounded_state": {
        "PowerModelNode": {
            "book": "ledger_state",
            "heard": "records_received",
            "is_told": "is_reported",
        },
    },
    "simulations.power.disk": {
        "Write": {"currency": "domain_id"},
    },
    "simulations.power.scenarios": {
        "Scenario": {"tell": "script"},
    },
    "simulations.scenarios": {
        "Scenario": {"tell": "script"},
    },
}
