"""Derives a node's draw from its rack's meter. No I/O.

Every node fits the meter as a line of the whole rack's GPU draw, as it would fit its own meter. The
line's *base* is what the rack draws besides its GPUs. A node's draw is its part of the base, plus
the slope times its own GPUs' draw. The parts add up to the meter, so an error in dividing the base
cancels over the rack, though not over one phase of it.

A node's *reserve* is the most that it can draw besides its GPUs. The base is divided in proportion
to the reserves, and no node's part can exceed what its reserve allows.
"""

from collections.abc import Mapping
from math import inf
from statistics import fmean
from typing import NamedTuple

from cluster.base.ids import NodeId
from esnode.power.measure.meter_verdict import MeterVerdict
from esnode.power.measure.node_estimate.estimator import DevicesDraw, PreviewDraw
from esnode.power.measure.node_meter_check import NodeMeterCheck
from esnode.power.measure.rack_sample import RackMember, RackSample

_RESERVE_RATIO_MIN = 0.3
"""Nodes use at least this part of their reserves. A lower total suggests a missing feed."""
_DISTRUST_SECONDS = 60.0
"""A faulty meter may look plausible at another load, or once the nodes report other draws."""
_STEADY_RATIO = 0.005
"""A stuck meter misleads every node at once, and lets the rack creep up by about this much."""
_LOWEST_LIMIT_RATIO = 0.29
"""A GPU's lowest limit as a part of its highest, as on an H100. Peers do not report it."""
_READING_AGE_SECONDS = 0.5
"""How old the GPUs' readings are when a node reports them."""
_NO_METER = "is not configured"
_TOO_LOW = "shows too little for the rack's nodes; check for a missing feed or a wrong scale"


class NodeLine(NamedTuple):
    """A node's draw at the inlet, as a linear function of its GPUs' draw."""

    base_watts: float
    high_base_watts: float
    """For feedback that must not underestimate; infinite until the meter's value has changed."""
    slope: float


class RackShare:
    """Yields this node's line only while the rack's meter is fresh and plausible."""

    def __init__(self) -> None:
        self.meter = NodeMeterCheck(subject="rack", steady_ratio=_STEADY_RATIO)
        self._distrusted_until_seconds = -inf
        self._fault = ""
        self._sample: RackSample | None = None
        self.problem = _NO_METER
        """Completes "the rack meter ..."; empty while the meter can be used."""

    def update(self, sample: RackSample | None, now: float) -> NodeLine | None:
        """Process one tick's sample, which is None if the rack has no meter.

        Return the node's draw as a linear function of its GPUs' draw. The result is None if the
        meter cannot be used, and `problem` then holds the reason, if one is known.
        """
        if sample is None or not sample.members:
            self.problem = _NO_METER if sample is None else sample.problem
            return None
        self._sample = sample
        members = sample.members
        verdict = self._evaluate(sample, now)
        estimate = verdict.draw

        # A total that is implausible, or below the least that the members can draw, discredits the
        # meter for `_DISTRUST_SECONDS`.
        lowest_watts = sum(member.draw_watts(_RESERVE_RATIO_MIN) for member in members.values())
        if sample.is_implausible:
            self._distrusted_until_seconds = now + _DISTRUST_SECONDS
            self._fault = sample.problem
        elif estimate is not None and estimate.watts < lowest_watts:
            self._distrusted_until_seconds = now + _DISTRUST_SECONDS
            self._fault = _TOO_LOW
        is_distrusted = now < self._distrusted_until_seconds
        self.problem = sample.problem or (self._fault if is_distrusted else verdict.problem)
        if self.problem or estimate is None:
            return None

        slope = self.meter.estimator.fit.slope
        base_watts = _own_base_watts(members, sample.own_id, estimate.watts, slope)

        # The members share the estimate's uncertainty in proportion to their reserves.
        reserves_watts = sum(member.reserve_watts for member in members.values())
        own_ratio = members[sample.own_id].reserve_watts / reserves_watts
        error_watts = own_ratio * (estimate.high_watts - estimate.watts)
        return NodeLine(base_watts, base_watts + error_watts, slope)

    def preview(self, gpu_watts: float, now: float) -> PreviewDraw:
        """Return this node's part of the rack's figures. `update` must have returned a line."""
        assert self._sample is not None
        members, own_id = self._sample.members, self._sample.own_id
        rack = self.meter.estimator.preview(now)
        base_watts = _own_base_watts(members, own_id, rack.watts, rack.slope)
        return rack._replace(watts=base_watts + rack.slope * gpu_watts)

    def _evaluate(self, sample: RackSample, now: float) -> MeterVerdict:
        """Judge the rack's meter, treating the whole rack as one node with one meter."""
        members = sample.members.values()
        maximum_watts = sum(member.gpu_maximum_watts for member in members)
        devices = DevicesDraw(
            watts=sum(member.gpu_watts for member in members),
            age_seconds=_READING_AGE_SECONDS + fmean(member.age_seconds for member in members),
            range_watts=(_LOWEST_LIMIT_RATIO * maximum_watts, maximum_watts),
        )
        return self.meter.evaluate(
            sample.reading,
            devices,
            names=tuple(sorted(map(str, sample.members))),
            highest_watts=round(maximum_watts + sum(member.reserve_watts for member in members)),
            now=now,
        )


def _own_base_watts(
    members: Mapping[NodeId, RackMember], own_id: NodeId, total_watts: float, slope: float
) -> float:
    """Return this node's part of the base.

    The nodes without a meter must cover what the others' meters leave of the total. That remainder
    carries the error of the whole rack's meter, so it may raise a node's part but never lower it.
    """
    metered = {
        node_id: member.metered_watts
        for node_id, member in members.items()
        if member.metered_watts is not None and node_id != own_id
    }
    unmetered = {node_id: member for node_id, member in members.items() if node_id not in metered}
    return max(
        _divide_base(members, own_id, total_watts, slope),
        _divide_base(unmetered, own_id, total_watts - sum(metered.values()), slope),
    )


def _divide_base(
    members: Mapping[NodeId, RackMember], own_id: NodeId, total_watts: float, slope: float
) -> float:
    """Divide in proportion to the reserves. What exceeds one node's bound goes to the others."""

    def room_watts(member: RackMember) -> float:
        return member.draw_watts() - slope * member.gpu_watts

    def room_ratio(node_id: NodeId) -> float:
        return room_watts(members[node_id]) / members[node_id].reserve_watts

    base_watts = total_watts - slope * sum(member.gpu_watts for member in members.values())
    reserves_watts = sum(member.reserve_watts for member in members.values())
    # The nodes with the least room come first, so that their excess passes to the later ones.
    for node_id in sorted(members, key=room_ratio):
        member = members[node_id]
        part_watts = base_watts * member.reserve_watts / reserves_watts
        if node_id == own_id:
            break  # the caller applies this node's bound, to a newer reading of its GPUs
        base_watts -= min(part_watts, room_watts(member))
        reserves_watts -= member.reserve_watts
    return part_watts
