"""Import paths and names of release 0.1.0, and their replacements; see `cluster._compat`."""

MODULES = {
    "simulations.exploring": "simulations.model_checker",
    "simulations.migration.mistakes": "simulations.migration.mutants",
    "simulations.migration.small_world": "simulations.migration.bounded_model",
    "simulations.migration.storm": "simulations.migration.chaos",
    "simulations.migration.witness": "simulations.migration.checker",
    "simulations.migration.words": "simulations.migration.types",
    "simulations.office": "simulations.authority",
    "simulations.power.contrasts": "simulations.power.comparisons",
    "simulations.power.desk": "simulations.power.operator",
    "simulations.power.mistakes": "simulations.power.mutants",
    "simulations.power.parted": "simulations.power.partition",
    "simulations.power.rivals": "simulations.power.baselines",
    "simulations.power.setbacks": "simulations.power.rollbacks",
    "simulations.power.small_state": "simulations.power.bounded_state",
    "simulations.power.small_world": "simulations.power.bounded_model",
    "simulations.power.storm": "simulations.power.chaos",
    "simulations.scenarios.lives": "simulations.scenarios.lifecycle",
    "simulations.sightings": "simulations.observations",
    "simulations.stage": "simulations.harness",
    "simulations.witness": "simulations.signature_log",
}

NAMES: dict[str, dict[str, str]] = {}
