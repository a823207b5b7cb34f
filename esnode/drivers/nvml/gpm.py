"""Activity metrics from NVIDIA GPU Performance Monitoring (GPM), on Hopper and later.

GPM compares two samples. Unlike DCGM's counters, it needs no device lock and does not interfere
with profilers.

A *sample* is a snapshot of the GPU's counters. The numbers in `_RATIOS` and `_RATES` are GPM metric
IDs. DCGM is NVIDIA's own monitoring daemon.
"""

from contextlib import suppress

import pynvml

from esnode.drivers.nvml.fields import NvmlFieldReader
from esnode.model.readings.gpu_detail import Activity

_RATIOS = {
    "graphics": 1,
    "sm": 2,
    "sm_occupancy": 3,
    "tensor": 5,
    "dram": 10,
    "integer": 4,
    "fp64": 11,
    "fp32": 12,
    "fp16": 13,
}
"""Percent. Source: nvml.h, nvmlGpmMetricId_t."""

_RATES = {"pcie_transmit": 20, "pcie_receive": 21, "nvlink_receive": 60, "nvlink_transmit": 61}
"""MiB a second."""

_MEBIBYTE = 1 << 20
_METRICS = {**_RATIOS, **_RATES}


class Sampler:
    """The samples of one device, or of one GPU instance. Used by one thread at a time."""

    def __init__(
        self, answer: pynvml.c_nvmlGpmMetricsGet_t, gpu_instance: int | None = None
    ) -> None:
        """`answer` is a large result buffer shared by the device's samplers."""
        self._answer = answer
        self._gpu_instance = gpu_instance
        self._name = "gpm" if gpu_instance is None else "instances.gpm"
        self._before: pynvml.c_nvmlGpmSample_t | None = None
        """The previous sample."""
        self._spare: pynvml.c_nvmlGpmSample_t | None = None
        """An allocated buffer for the next sample."""

    def read(self, fields: NvmlFieldReader) -> dict[str, float]:
        """Return ratios and byte rates since the previous call, by metric name."""
        sample = self._spare or fields.take(self._name, pynvml.nvmlGpmSampleAlloc)
        if sample is None:
            return {}
        self._spare = sample
        if self._gpu_instance is None:
            taken = fields.take(self._name, pynvml.nvmlGpmSampleGet, fields.handle, sample)
        else:
            taken = fields.take(
                self._name, pynvml.nvmlGpmMigSampleGet, fields.handle, self._gpu_instance, sample
            )
        if taken is None:
            return {}
        # The two sample buffers take turns.
        before = self._before
        self._before = sample
        self._spare = before
        if before is None:
            fields.mark_absent(self._name, "requires two readings; available after the next one")
            return {}
        return self._compare(fields, before, sample)

    def free(self) -> None:
        """Free the samples. The library must still be open."""
        for sample in (self._before, self._spare):
            if sample is not None:
                with suppress(pynvml.NVMLError):
                    pynvml.nvmlGpmSampleFree(sample)
        self._before = self._spare = None

    def _compare(
        self,
        fields: NvmlFieldReader,
        before: pynvml.c_nvmlGpmSample_t,
        after: pynvml.c_nvmlGpmSample_t,
    ) -> dict[str, float]:
        answer = self._answer
        answer.version = pynvml.NVML_GPM_METRICS_GET_VERSION
        answer.numMetrics = len(_METRICS)
        answer.sample1 = before
        answer.sample2 = after
        for index, number in enumerate(_METRICS.values()):
            answer.metrics[index].metricId = number
        if fields.take(self._name, pynvml.nvmlGpmMetricsGet, answer) is None:
            return {}
        values = {}
        first_absent = len(fields.absent)
        for index, name in enumerate(_METRICS):
            metric = answer.metrics[index]
            what = f"{self._name}.{name}"
            if metric.nvmlReturn != pynvml.NVML_SUCCESS:
                fields.refuse(what, f"nvmlGpmMetricsGet {metric.metricId}", metric.nvmlReturn)
            elif not 0 <= metric.value < float("inf"):
                fields.mark_absent(what, f"NVML reports an invalid value: {metric.value}")
            elif name in _RATES:
                values[name] = metric.value * _MEBIBYTE
            else:
                values[name] = _to_ratio(what, metric.value, fields)
        if not values:
            reason = fields.absent[first_absent].reason
            del fields.absent[first_absent:]
            fields.mark_absent(self._name, reason)
        return values


def activity_of(values: dict[str, float]) -> Activity:
    """Select the activity ratios from a sampler's values."""
    return tuple((name, values[name]) for name in _RATIOS if name in values)


def _to_ratio(what: str, percent: float, fields: NvmlFieldReader) -> float:
    """Convert to a ratio, clamping the values above 100% seen on MIG (DCGM issue 152)."""
    if percent > 100:
        if percent > 101:
            fields.mark_absent(what, f"NVML reports {percent:.0f}%: clamped to 100%")
        return 1.0
    return round(percent / 100, 6)
