"""Dependencies for a workload manager that runs without an agent."""

from esnode.jobs.dependencies import WorkloadDependencies


async def nothing_on_gpus(gpus, pids):
    return ""


def dependencies_without_agent(**given):
    """Stand in for the driver, power control and the event log."""
    return WorkloadDependencies(
        why_left_on_gpus=nothing_on_gpus,
        other_work_on_gpus=nothing_on_gpus,
        why_no_memory_limit=lambda: "",
        notify=lambda kind, job, line: None,
        has_webhook=False,
        power_shortfall=lambda: None,
        describe_own_limit=lambda job: "",
        is_own_limit_binding=lambda gpu: False,
        **given,
    )
