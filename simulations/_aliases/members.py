"""Per module and class: released methods and attributes, and their names today."""

MEMBERS: dict[str, dict[str, dict[str, str]]] = {
    "simulations.authority": {
        "SimulatedAuthority": {"judge": "validate_chain", "old_papers": "old_records"},
    },
    "simulations.migration.chaos": {
        "MigrationChaos": {
            "decrees": "reclaims",
            "places": "hosts",
            "weather": "fault_rates",
            "witness": "checker",
        },
    },
    "simulations.migration.checker": {
        "MigrationChecker": {
            "judge_end": "check_final_state",
            "look": "check_processes",
            "look_at_disks": "check_journals",
        },
    },
    "simulations.migration.node": {
        "MigrationNode": {"look": "advance"},
    },
    "simulations.power.bounded_model": {
        "PowerModel": {"charters": "domain_configs", "desk": "operator"},
    },
    "simulations.power.node": {
        "PowerNode": {
            "hear_all_branches": "receive_withheld_record",
            "hear_records": "receive_records",
            "records_kept_count": "records_persisted_count",
        },
    },
    "simulations.power.operator": {
        "SimulatedOperator": {
            "charter": "rack_config",
            "charter_of": "domain_config",
            "charters": "domain_configs",
        },
    },
    "simulations.power.site": {
        "Site": {"desk": "operator"},
    },
    "simulations.signature_log": {
        "SignatureLog": {"hear": "record"},
    },
}
