"""Recorded SM clocks: (limit / uncapped draw, clock / highest clock).

`docs/internals/simulation.md` gives the sources. Below the lowest recorded limit, each curve is
assumed to fall in a line to the GPU's lowest clock.
"""

from esnode.model.speed_curves import H100_CLOCK, Points

_VLLM_ONE_REQUEST = (
    (0.17, 0.1), (0.57, 0.55), (0.665, 0.73), (0.76, 0.875), (0.855, 0.94), (0.95, 0.97), (1, 1),
)  # fmt: skip
_VLLM_32_REQUESTS = (
    (0.17, 0.1), (0.51, 0.40), (0.595, 0.495), (0.68, 0.615), (0.765, 0.745), (0.85, 0.885),
    (0.935, 0.93), (1, 1),
)  # fmt: skip
_B300_MATRIX_PRODUCT = ((0.17, 0.1), (0.434, 0.46), (1, 1))

CLOCKS: dict[str, tuple[Points, Points]] = {
    "vllm-32": (H100_CLOCK, _VLLM_32_REQUESTS),
    "vllm-1": (H100_CLOCK, _VLLM_ONE_REQUEST),
    "b300": (_B300_MATRIX_PRODUCT, _B300_MATRIX_PRODUCT),
    "h100": (H100_CLOCK, H100_CLOCK),
}
"""The curve of prefill and training, and that of decode."""
DEFAULT_CLOCKS = "vllm-32"
