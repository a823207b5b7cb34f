"""The documents of a calibration and its self-test. `esnode.power.calibration` explains them."""

from typing import NotRequired, TypedDict

from esnode.model.documents.power import NodeMeterStatus


class CalibrationPlan(TypedDict):
    """What a calibration would do (`esnode.calibration_plan/1`)."""

    schema: str
    gpus_count: int
    steps_count: int
    cap_watts: int | None
    highest_watts: int
    settle_seconds: float
    reserve_watts: int
    has_node_meter: NotRequired[bool]
    are_cpus_uncounted: NotRequired[bool]


class CalibratedGpu(TypedDict):
    """The worst figures of one GPU over all steps."""

    uuid: str
    verdict: str
    lowest_limit_watts: int
    low_draw_watts: int | None
    high_draw_watts: int | None
    settle_seconds: float | None
    overshoot_ratio: float | None


class CalibratedParameters(TypedDict):
    """The figures that power control needs for a node."""

    floor_watts: int | None
    settle_seconds: float | None
    rest_watts: int | None


class CalibrationResult(TypedDict):
    """The outcome of a complete calibration."""

    gpus: list[CalibratedGpu]
    measured: CalibratedParameters
    recommended: CalibratedParameters
    warnings: list[str]
    node_meter: NotRequired[NodeMeterStatus | None]
    is_capped: NotRequired[bool]
    is_rest_understated: NotRequired[bool]
    has_levelled_off: NotRequired[bool]
    metered_rest_watts: NotRequired[int | None]
    is_upper_bound: NotRequired[bool]


class SelfTestPhase(TypedDict):
    """A period with one load mode and one limit."""

    name: str
    mode: str
    level_ratio: float
    gpus: list[list[list[float | bool | None]]]
    """For each GPU and poll: time, draw, limit, throttling, clock, module draw, module limit."""
    step_seconds: list[float]
    sync_seconds: list[float]


class SelfTestReadings(TypedDict):
    """The raw readings that a self-test adds to a calibration."""

    settle_seconds: float
    reserve_watts: int
    speed_curve: list[list[float]]
    is_load_built_in: bool
    models: list[str]
    driver_version: str | None
    is_bmc_failing: bool
    polls: dict[str, list[float]]
    gpu_polls: list[list[float]]
    bmc_polls: list[float]
    clock_max_megahertz: list[float | None]
    has_modules: bool
    meter: list[list[float]]
    """For each reading: time, the node's draw and the GPUs' draw."""
    phases: list[SelfTestPhase]


class CalibrationRun(TypedDict):
    """The progress or the result of a calibration (`esnode.calibration_run/1`)."""

    schema: str
    run: str
    progress: str
    is_waiting_for_load: bool
    is_restored: bool
    restore_blocker: NotRequired[str]
    error: str
    result: CalibrationResult | None
    load_mode: NotRequired[str | None]
    readings: NotRequired[SelfTestReadings | None]
