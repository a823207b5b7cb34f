"""A busy rack of real agents, and an independent check of its hardware limits."""

from tests.support.harness.power.power_racks import PowerRack, boottime_seconds


def loaded_rack(rack: PowerRack, shared_ratio: float = 0.9) -> PowerRack:
    rack.form()
    rack.create_budget(shared_ratio)
    for name in rack.names:
        rack.load(name, 1.0)
    return rack


def is_within(rack: PowerRack, watts: float) -> bool:
    """Whether the hardware limits fit `watts` now. Later budget checks start at this instant."""
    rack.budget_watts, before = watts, rack.budget_watts
    rack.since_seconds = boottime_seconds()
    verdict = rack.budget_checker().conclude()
    is_within = verdict.instants > 0 and verdict.violation_count == 0
    if not is_within:
        rack.budget_watts = before
    return is_within
