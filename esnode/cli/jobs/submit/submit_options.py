"""The options of `esnode job submit` that change the job's spec."""

from typing import Required, TypedDict


class SubmitOptions(TypedDict, total=False):
    """The values as click passes them. None means that the option was not given."""

    name: Required[str | None]
    gpus: Required[int | None]
    priority: Required[int | None]
    preemptible: Required[bool]
    gpu_model: tuple[str, ...]
    time_limit: str | None
    power_limit: str | None
    memory: str | None
    node: tuple[str, ...]
    is_forced: bool
    workdir: str | None
    private_workdir: bool
    live_files: bool
    private_defaults: bool
    env: tuple[str, ...]
    env_all: bool
    checkpoint: str | None
    resume_args: str | None
    instrument: bool
    interactive: bool
    notify: bool
    account: str | None
    cpus: int | None
    gpu_memory: str | None
    shared: bool
    log_path: str | None
    after: tuple[str, ...]
    after_any: tuple[str, ...]
    at_most: int | None
    retries: int | None
    is_sweep: bool
    """The command is a line of `--each`."""
