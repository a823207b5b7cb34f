"""The power figures of GPU models, for the agent, the estimate and the simulator.

An agent takes limits from the driver, and needs this table only to recognize a workstation.
"""

import re
from typing import NamedTuple

_CAPTURE = (
    "nvidia-smi capture in NVIDIA/k8s-test-infra at 3b2b865d, "
    "tests/e2e/go/assertions/nvidiasmi/testdata/hardware"
)
_SWEEPS = "power sweeps on the hardware page of noonghunna/club-3090 at 0c9fb8ea"
_SWEPT_DEFAULT = f"{_SWEEPS}; the lowest limit and the idle draw are assumed"
_SWEPT_RANGE = f"{_SWEEPS}, where some boards default to 600 W; the idle draw is assumed"


class ModelPower(NamedTuple):
    """One model's limits and idle draw."""

    name: str
    lowest_watts: int
    default_watts: int
    """Also the highest limit, except on cards that can be overclocked."""
    idle_watts: int
    """The highest that the source shows."""
    source: str
    module_watts: int | None = None
    """The limit of a superchip, which holds `GPUS_PER_MODULE` such GPUs and a CPU."""


GPUS_PER_MODULE = 2

# Columns: the driver's name, the lowest limit, the default limit and the idle draw in watts, and
# the source of the figures.
MODELS = {
    "h100": ModelPower("NVIDIA H100 80GB HBM3", 200, 700, 71, _CAPTURE),
    "h200": ModelPower("NVIDIA H200", 200, 700, 80, "as the H100, with an assumed idle draw"),
    "b200": ModelPower("NVIDIA B200", 200, 1000, 206, _CAPTURE),
    "gb200": ModelPower("NVIDIA GB200", 200, 1200, 172, _CAPTURE, module_watts=2500),
    "gb300": ModelPower("NVIDIA GB300", 200, 1400, 180, _CAPTURE, module_watts=2900),
    "a100": ModelPower("NVIDIA A100-SXM4-80GB", 100, 400, 58, "nvidia-docker issue 1648"),
    "a100-40gb": ModelPower("NVIDIA A100-SXM4-40GB", 100, 400, 58, "as the 80 GB model"),
    "l40s": ModelPower("NVIDIA L40S", 100, 350, 37, "data sheet; lowest and idle are assumed"),
    "rtx3090": ModelPower("NVIDIA GeForce RTX 3090", 100, 350, 30, _SWEPT_DEFAULT),
    "rtx4090": ModelPower("NVIDIA GeForce RTX 4090", 150, 450, 30, _SWEPT_DEFAULT),
    "rtx5090": ModelPower("NVIDIA GeForce RTX 5090", 400, 575, 30, _SWEPT_RANGE),
}

_WORKSTATION_CARD = re.compile(
    r"geforce|titan|\brtx a[0-9]{3,4}\b|\brtx [0-9]{4}( sff)? ada"
    r"|\brtx pro (?!.*server)|radeon (rx|pro w|ai pro)",
    re.IGNORECASE,
)


def _comparable(name: str) -> str:
    return name.lower().removeprefix("nvidia ")


_BY_NAME = {_comparable(model.name): model for model in MODELS.values()}


def find_model(name: str) -> ModelPower | None:
    """Return the model that a driver gives this name, if it is known."""
    return _BY_NAME.get(_comparable(name))


def is_workstation_card(name: str) -> bool:
    """Whether the card's product family has its own fans, which its power limit covers."""
    return _WORKSTATION_CARD.search(name) is not None
