"""Derive PCIe byte totals and NVLink rates from GPU detail readings."""

from collections.abc import Callable, Iterable
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.readings.gpu_detail import GpuDetail, GpuFabric, GpuLink
from esnode.model.readings.sample import Sample
from esnode.telemetry.derive.counters import Integral, rate_per_second


@dataclass(slots=True)
class GpuDetailDeriver:
    """Accumulated PCIe and NVLink state of one GPU."""

    last: Sample[GpuDetail] | None = None
    served: GpuDetail | None = None
    """The last reading, with derived rates filled in."""
    links: dict[int, GpuLink] = field(default_factory=dict)
    """Last known counter values by link."""
    transmit: Integral = field(default_factory=Integral)
    receive: Integral = field(default_factory=Integral)
    unready_fabric: GpuFabric | None = None
    """The GPU's NVLink fabric registration, while that is not complete and successful."""
    unready_since_seconds: float = 0.0
    """When the fabric was first seen not ready, on the monotonic clock."""

    def derive(self, sample: Sample[GpuDetail] | None, *, now: float) -> GpuDetail | None:
        """Return the latest reading with derived rates, or None if it is stale."""
        if sample is None:
            return None
        if sample is not self.last:
            self._add_sample(sample)
        return self.served if sample.fresh(now) is not None else None

    def _update_fabric(self, fabric: GpuFabric | None, at_seconds: float) -> None:
        if self.unready_fabric is None:
            self.unready_since_seconds = at_seconds
        self.unready_fabric = None if fabric is None or fabric.is_ready else fabric

    def unready_seconds(self, now: float) -> float:
        """Return how long the fabric has not been ready."""
        return now - self.unready_since_seconds if self.unready_fabric else 0.0

    def _add_sample(self, sample: Sample[GpuDetail]) -> None:
        """Add a new sample to the totals, and derive NVLink rates if the driver gives none."""
        last = self.last
        self.last = sample
        detail = sample.value
        at = sample.taken_at_seconds
        gap_seconds = sample.stale_after_seconds
        self._update_fabric(detail.fabric, at)
        self.transmit.add(detail.pcie_transmit_bytes_per_second, at, gap_seconds=gap_seconds)
        self.receive.add(detail.pcie_receive_bytes_per_second, at, gap_seconds=gap_seconds)
        self.links.update(
            (link.link, _fill_missing_counters(self.links.get(link.link), link))
            for link in detail.links
        )
        detail = replace(detail, links=tuple(self.links[link.link] for link in detail.links))
        self.served = detail
        if last is None or detail.nvlink_transmit_bytes_per_second is not None:
            return
        seconds = at - last.taken_at_seconds
        if not 0 < seconds <= gap_seconds:
            return
        before = last.value.links
        after = sample.value.links
        self.served = replace(
            detail,
            nvlink_transmit_bytes_per_second=_rate(
                before, after, seconds, lambda link: link.transmit_bytes_total
            ),
            nvlink_receive_bytes_per_second=_rate(
                before, after, seconds, lambda link: link.receive_bytes_total
            ),
        )


def _fill_missing_counters(before: GpuLink | None, now: GpuLink) -> GpuLink:
    """Fill missing link counters with their last values, so that sums never decrease."""
    sent = now.transmit_bytes_total
    received = now.receive_bytes_total
    is_complete = sent is not None and received is not None
    if before is None or (is_complete and before.errors == now.errors):
        return now
    return replace(
        now,
        transmit_bytes_total=before.transmit_bytes_total if sent is None else sent,
        receive_bytes_total=before.receive_bytes_total if received is None else received,
        errors=tuple((dict(before.errors) | dict(now.errors)).items()),
    )


def _rate(
    before: Iterable[GpuLink],
    after: Iterable[GpuLink],
    seconds: float,
    count: Callable[[GpuLink], int | None],
) -> float | None:
    """Return the total rate of links with a value in both samples; ``None`` if there are none."""
    earlier = {link.link: count(link) for link in before}
    pairs = [(earlier.get(link.link), count(link)) for link in after]
    known_pairs = [(start, end) for start, end in pairs if start is not None and end is not None]
    if not known_pairs:
        return None
    return rate_per_second(
        sum(value for value, _ in known_pairs), sum(value for _, value in known_pairs), seconds
    )


def link_bytes(links: Iterable[GpuLink]) -> tuple[int | None, int | None]:
    """Return total (sent, received) bytes; ``None`` if no link reports the counter."""
    links = tuple(links)
    sent = [link.transmit_bytes_total for link in links if link.transmit_bytes_total is not None]
    received = [link.receive_bytes_total for link in links if link.receive_bytes_total is not None]
    return (sum(sent) if sent else None), (sum(received) if received else None)
