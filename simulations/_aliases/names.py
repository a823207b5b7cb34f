"""Per module: released module-level names, and the `[module:]name` that replaces each."""

NAMES: dict[str, dict[str, str]] = {
    "simulations.authority": {
        "Office": "SimulatedAuthority",
    },
    "simulations.checkers": {
        "Checkers": "MembershipChecker",
    },
    "simulations.faults": {
        "crowd": "share_cpu",
        "set_disk_back": "reset_disk",
    },
    "simulations.harness": {
        "PAPERS_COUNT": "FULL_PEERS_MAX",
        "Stage": "ScenarioContext",
    },
    "simulations.migration.bounded_model": {
        "SmallState": "MigrationModelState",
        "SmallWorld": "MigrationModel",
    },
    "simulations.migration.chaos": {
        "Decree": "SimulatedReclaim",
        "Hall": "MigrationChaos",
        "Place": "MigrationHost",
        "STORM": "DEFAULT_FAULT_RATES",
        "Weather": "FaultRates",
    },
    "simulations.migration.checker": {
        "HAVING": "OWNING_PHASES",
        "Seen": "ObservedJob",
        "Witness": "MigrationChecker",
    },
    "simulations.migration.mutants": {
        "Forgetful": "VolatileTransferNode",
        "Hasty": "EarlyReplyNode",
        "Impatient": "TimeoutRefundNode",
        "MISTAKES": "MUTANTS",
        "Trusting": "UnverifiedStopNode",
    },
    "simulations.migration.node": {
        "MovingNode": "MigrationNode",
    },
    "simulations.migration.powered": {
        "PoweredHall": "PoweredMigrationChaos",
        "Trouble": "HostConditions",
    },
    "simulations.migration.types": {
        "Answering": "PendingReply",
        "Judgement": "AdmissionHooks",
        "Sent": "SentMessage",
        "Trip": "SimulatedMigration",
    },
    "simulations.model_checker": {
        "Explored": "ModelCheckResult",
        "Explorer": "ModelChecker",
        "SmallWorld": "BoundedModel",
    },
    "simulations.network": {
        "Way": "Link",
    },
    "simulations.node": {
        "Told": "EffectLog",
    },
    "simulations.power.bounded_model": {
        "Gift": "PlannedTransfer",
        "SmallWorld": "PowerModel",
    },
    "simulations.power.bounded_state": {
        "SmallNode": "PowerModelNode",
        "SmallState": "PowerModelState",
        "print_of": "node_fingerprint",
        "words_of": "message_key",
    },
    "simulations.power.chaos": {
        "Storm": "PowerChaos",
    },
    "simulations.power.comparisons": {
        "Rule": "AllocationPolicy",
        "Served": "PolicyResult",
    },
    "simulations.power.mutants": {
        "MISTAKES": "MUTANTS",
        "Mistake": "Mutant",
    },
    "simulations.power.node": {
        "News": "RowGossip",
        "VAIN_WAKES_MAX": "SPIN_WAKES_MAX",
    },
    "simulations.power.operator": {
        "Desk": "SimulatedOperator",
    },
    "simulations.power.rollbacks": {
        "SetBacks": "DiskRollbacks",
    },
    "simulations.power.runner": {
        "Ticket": "RunRequest",
    },
    "simulations.power.scenarios": {
        "tell_chaos": "run_chaos",
        "tell_contrasts": "run_comparisons",
        "tell_cut": "run_cut",
        "tell_cut_two_dead": "run_cut_two_dead",
        "tell_emergency": "run_emergency",
        "tell_gang": "run_gang",
        "tell_mixed": "run_mixed",
        "tell_overlap": "run_overlap",
        "tell_partition": "run_partition",
        "tell_retire": "run_retire",
        "tell_retire_absent": "run_retire_absent",
        "tell_set_back": "run_rollback",
        "tell_shift": "run_shift",
        "tell_two_feeds": "run_two_feeds",
        "tell_two_operators": "run_two_operators",
    },
    "simulations.signature_log": {
        "Witness": "SignatureLog",
    },
}
