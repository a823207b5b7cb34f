"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {
    "simulations.fleet": {
        "Fleet.__init__": {"has_papers": "has_records"},
    },
    "simulations.power.baselines": {
        "LeasePower.receive": {"currency": "domain_id"},
    },
    "simulations.power.checker": {
        "Checker.__init__": {"currency": "domain_id"},
    },
    "simulations.power.mutants": {
        "LazyPower.confirm_persisted": {"currency": "domain_id"},
    },
    "simulations.power.operator": {
        "SimulatedOperator.domain_config": {"currency": "domain_id"},
        "SimulatedOperator.set_budget": {"currency": "domain_id"},
        "floor_offset_watts": {"charter": "config"},
    },
    "simulations.power.runner": {
        "play_all": {"told": "on_outcome"},
    },
    "simulations.power.site": {
        "Site.set_budget": {"currency": "domain_id"},
    },
    "simulations.streams": {
        "Streams.want": {"wish": "request"},
    },
}
