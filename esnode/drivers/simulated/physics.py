"""Physical model of a simulated GPU: draw, temperature, throttling and energy.

Time advances in closed-form segments of constant draw, so results do not depend on step size.

* demand is linear in the load: idle, and a share of what this kind of work draws unhindered;
* draw is demand, cut to the cap in force;
* temperature follows inlet + draw x resistance with one time constant; at the slowdown temperature
  draw is cut further, to what keeps it there; at the shutdown temperature the GPU goes off;
* the averaged power field is a first-order lag of one second.

Source: the limiters and their reasons as nvml.h describes them; the thermal model is the usual
lumped one, fitted per part in `parts`.
"""

import math

from msgspec import UNSET

from cluster.base.structs import dataclass, replace
from esnode.drivers.simulated.machine import HIGH_FLOOR, LOST, MISSING, POWER_BRAKE, Gpu, Machine
from esnode.drivers.simulated.parts import (
    COMPUTE,
    CURVES,
    EARLIER_LOWEST_WATTS,
    MEGAHERTZ,
    PARTS,
    SUPPLY_EFFICIENCY_RATIO,
    BoardVariation,
    GpuModel,
    board_variation,
)
from esnode.model.interpolation import interpolate

POWER_AVERAGE_SECONDS = 1.0
"""The lag of the averaged power field (Ampere and later, but for GA100)."""

_HIGH_FLOOR_RATIO = 1.2
"""The assumed lowest draw of a loaded GPU with `HIGH_FLOOR`, relative to its lowest limit."""

_BRAKE_RATIO = 0.5
"""The power brake at least halves the clock."""

HELD_CELSIUS = 1e-6
"""Tolerance at the slowdown temperature, so that rounding cannot cause oscillation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatingPoint:
    """A GPU's operating point during one segment."""

    demanded_watts: float
    """Unthrottled draw."""
    draw_watts: float
    is_power_capped: bool
    is_thermally_held: bool
    settling_celsius: float
    """Steady-state temperature at this draw."""


def board(gpu: Gpu) -> tuple[GpuModel, BoardVariation]:
    """Return a GPU's model and its individual deviation."""
    return PARTS[gpu.part], board_variation(gpu.part, gpu.uuid)


def lowest_limit_watts(gpu: Gpu) -> int:
    """Return the lowest power limit that a simulated GPU accepts."""
    if gpu.lowest_limit_watts is not UNSET:
        return gpu.lowest_limit_watts
    return EARLIER_LOWEST_WATTS.get(gpu.part, PARTS[gpu.part].limit_min_watts)


def full_demand_watts(gpu: Gpu, kind: str) -> float:
    """Return the unthrottled draw of this workload type at full load."""
    model, variation = board(gpu)
    if gpu.sweep is not UNSET:
        return max(variation.idle_watts, model.limit_max_watts * gpu.sweep[-1].draw_ratio)
    return max(
        variation.idle_watts,
        model.limit_max_watts * CURVES[kind].knee_ratio * variation.demand_ratio,
    )


def demanded_watts(gpu: Gpu) -> float:
    """Return the unthrottled draw of the current load. A lost GPU idles."""
    _, variation = board(gpu)
    if gpu.is_shut_down or MISSING in gpu.faults:
        return 0.0
    if LOST in gpu.faults:
        return variation.idle_watts
    full = full_demand_watts(gpu, gpu.load.kind)
    return variation.idle_watts + gpu.load.ratio * (full - variation.idle_watts)


def _clock_ratio(gpu: Gpu) -> float:
    highest = _BRAKE_RATIO if POWER_BRAKE in gpu.faults else 1.0
    if gpu.clock_limit_megahertz is UNSET:
        return highest
    return min(highest, gpu.clock_limit_megahertz * MEGAHERTZ / PARTS[gpu.part].clock_max_hertz)


def _limited_watts(gpu: Gpu, demanded: float) -> float:
    """Return the draw under the power limit. A measured draw is usually well below the limit."""
    model, variation = board(gpu)
    if gpu.sweep is not UNSET:
        draws = [(point.limit_ratio, point.draw_ratio) for point in gpu.sweep]
        draw_ratio = interpolate(draws, gpu.limit_in_force_watts / model.limit_max_watts)
        demanded = min(demanded, max(variation.idle_watts, draw_ratio * model.limit_max_watts))
    floor = _HIGH_FLOOR_RATIO * lowest_limit_watts(gpu) if HIGH_FLOOR in gpu.faults else 0.0
    return min(demanded, max(floor, variation.idle_watts, float(gpu.limit_in_force_watts)))


def operate(gpu: Gpu, inlet_celsius: float) -> OperatingPoint:
    """Compute the operating point from demand, cap and temperature."""
    model, variation = board(gpu)
    # Apply the limiters in turn to the demand: the clock limit, the power limit, then heat.
    resistance = variation.thermal_resistance_celsius_per_watt / gpu.cooling_ratio
    demanded = demanded_watts(gpu)
    clocked = demanded - (1 - _clock_ratio(gpu)) * max(0.0, demanded - variation.idle_watts)
    capped = _limited_watts(gpu, clocked)
    is_hot = gpu.temperature_celsius >= model.slowdown_celsius - HELD_CELSIUS
    settling = inlet_celsius + capped * resistance
    draw = capped
    is_held = is_hot and settling > model.slowdown_celsius + HELD_CELSIUS
    if is_held:
        sustainable = (model.slowdown_celsius - inlet_celsius) / resistance
        draw = max(min(capped, variation.idle_watts), min(capped, sustainable))
        settling = inlet_celsius + draw * resistance
    return OperatingPoint(
        demanded_watts=demanded,
        draw_watts=draw,
        is_power_capped=clocked > capped,
        is_thermally_held=is_held,
        settling_celsius=settling,
    )


def _seconds_until(
    celsius: float, gpu: Gpu, operation: OperatingPoint, time_constant: float
) -> float:
    """When a rising temperature reaches a threshold; infinity if it never does."""
    settling = operation.settling_celsius
    if gpu.temperature_celsius >= celsius - HELD_CELSIUS or settling <= celsius + HELD_CELSIUS:
        return math.inf
    return time_constant * math.log((settling - gpu.temperature_celsius) / (settling - celsius))


def _advance_segment(gpu: Gpu, operation: OperatingPoint, duration_seconds: float) -> Gpu:
    """Advance a GPU through one segment of constant draw."""
    model = PARTS[gpu.part]
    settling = operation.settling_celsius
    if operation.is_thermally_held and abs(settling - gpu.temperature_celsius) < HELD_CELSIUS:
        temperature = gpu.temperature_celsius
    else:
        temperature = settling + (gpu.temperature_celsius - settling) * math.exp(
            -duration_seconds / model.thermal_time_constant_seconds
        )
    draw = operation.draw_watts
    average = draw + (gpu.power_average_watts - draw) * math.exp(
        -duration_seconds / POWER_AVERAGE_SECONDS
    )
    capped_seconds = duration_seconds if operation.is_power_capped else 0.0
    held_seconds = duration_seconds if operation.is_thermally_held else 0.0
    return replace(
        gpu,
        temperature_celsius=temperature,
        power_average_watts=average,
        energy_joules=gpu.energy_joules + draw * duration_seconds,
        link_bytes=gpu.link_bytes + link_bytes_per_second(gpu, operation) * duration_seconds,
        power_violation_seconds=gpu.power_violation_seconds + capped_seconds,
        thermal_violation_seconds=gpu.thermal_violation_seconds + held_seconds,
    )


def advance_gpu(gpu: Gpu, inlet_celsius: float, since_seconds: float, until_seconds: float) -> Gpu:
    """Advance a GPU from one time to a later one."""
    model = PARTS[gpu.part]
    now = since_seconds
    while True:
        if gpu.limits_pending and gpu.limits_pending[0].takes_effect_seconds <= now:
            due, *later = gpu.limits_pending
            gpu = replace(gpu, limit_in_force_watts=due.watts, limits_pending=tuple(later))
            continue
        if now >= until_seconds:
            return gpu
        operation = operate(gpu, inlet_celsius)
        time_constant = model.thermal_time_constant_seconds
        slowdown_at = now + _seconds_until(model.slowdown_celsius, gpu, operation, time_constant)
        shutdown_at = now + _seconds_until(model.shutdown_celsius, gpu, operation, time_constant)
        limit_at = gpu.limits_pending[0].takes_effect_seconds if gpu.limits_pending else math.inf
        end = min(until_seconds, limit_at, slowdown_at, shutdown_at)
        gpu = _advance_segment(gpu, operation, end - now)
        now = end
        if end == slowdown_at:
            gpu = replace(gpu, temperature_celsius=model.slowdown_celsius)
        elif end == shutdown_at:
            gpu = replace(gpu, temperature_celsius=model.shutdown_celsius, is_shut_down=True)


def advance(machine: Machine, now_seconds: float) -> Machine:
    """Advance the machine to `now_seconds`. An earlier time leaves it unchanged."""
    if now_seconds <= machine.at_seconds:
        return machine
    gpus = tuple(
        advance_gpu(gpu, machine.inlet_celsius, machine.at_seconds, now_seconds)
        for gpu in machine.gpus
    )
    return replace(machine, at_seconds=now_seconds, gpus=gpus)


def idle_celsius(part: GpuModel, uuid: str, inlet_celsius: float) -> float:
    """Return the steady-state idle temperature."""
    variation = board_variation(part.key, uuid)
    return inlet_celsius + variation.idle_watts * variation.thermal_resistance_celsius_per_watt


def throttle_reasons(gpu: Gpu, operation: OperatingPoint) -> tuple[str, ...]:
    """Return the active throttle reasons, in `THROTTLE_REASONS` order."""
    reasons: list[str] = []
    if utilization_ratio(gpu) == 0.0:
        reasons.append("gpu_idle")
    if operation.is_power_capped:
        reasons.append("sw_power_cap")
    if operation.is_thermally_held:
        reasons += ["hw_slowdown", "sw_thermal_slowdown", "hw_thermal_slowdown"]
    if POWER_BRAKE in gpu.faults:
        reasons += ["hw_slowdown", "hw_power_brake_slowdown"]
    return tuple(dict.fromkeys(reasons))


def utilization_ratio(gpu: Gpu) -> float:
    """Share of time in which the GPU runs work."""
    return 0.0 if gpu.is_lost else gpu.load.ratio


def _busy_power_ratio(gpu: Gpu, draw_watts: float) -> float:
    """Return the power while busy, as a fraction of this board's maximum.

    The load is a duty cycle: at 0.25, busy power above idle is four times the average.
    """
    model, variation = board(gpu)
    busy_watts = variation.idle_watts + (draw_watts - variation.idle_watts) / gpu.load.ratio
    return busy_watts / (model.limit_max_watts * variation.demand_ratio)


def performance_ratio(gpu: Gpu, operation: OperatingPoint) -> float | None:
    """Return throughput relative to unthrottled; None if idle."""
    if utilization_ratio(gpu) == 0.0:
        return None
    if gpu.sweep is not UNSET:
        speeds = [(point.limit_ratio, point.speed_ratio) for point in gpu.sweep]
        speed = interpolate(speeds, gpu.limit_in_force_watts / PARTS[gpu.part].limit_max_watts)
        return speed * operation.draw_watts / _limited_watts(gpu, operation.demanded_watts)
    if operation.draw_watts >= operation.demanded_watts:
        return 1.0
    curve = CURVES[gpu.load.kind]
    return curve.throughput_ratio(_busy_power_ratio(gpu, operation.draw_watts))


def link_bytes_per_second(gpu: Gpu, operation: OperatingPoint) -> float:
    """Return traffic per NVLink and direction, proportional to throughput."""
    done_ratio = gpu.load.ratio * (performance_ratio(gpu, operation) or 0.0)
    return PARTS[gpu.part].link_bytes_per_second * CURVES[gpu.load.kind].link_ratio * done_ratio


def clock_sm_hertz(gpu: Gpu, operation: OperatingPoint) -> float:
    """The SM clock: compute-bound throughput follows it, so it follows the compute curve."""
    model, variation = board(gpu)
    if utilization_ratio(gpu) == 0.0:
        return model.clock_idle_hertz
    full = full_demand_watts(gpu, gpu.load.kind) / (model.limit_max_watts * variation.demand_ratio)
    unhindered = COMPUTE.throughput_ratio(full)
    present = COMPUTE.throughput_ratio(_busy_power_ratio(gpu, operation.draw_watts))
    share = min(1.0, present / unhindered) if unhindered else 1.0
    return max(model.clock_idle_hertz, model.clock_max_hertz * min(share, _clock_ratio(gpu)))


def memory_used_bytes(gpu: Gpu) -> int:
    """Return the load's declared memory, or else 80% of usable memory times its ratio."""
    model = PARTS[gpu.part]
    available = model.memory_total_bytes - model.memory_reserved_bytes
    if gpu.is_lost:
        return 0
    if gpu.load.memory_bytes is not None:
        return min(available, gpu.load.memory_bytes)
    return int(0.8 * gpu.load.ratio * available)


def chassis_power_watts(machine: Machine) -> float:
    """Return wall power: GPUs, other components and power supply losses."""
    watts = max((PARTS[gpu.part].host_watts for gpu in machine.gpus), default=0.0)
    for gpu in machine.gpus:
        watts += operate(gpu, machine.inlet_celsius).draw_watts
        watts += PARTS[gpu.part].chassis_share_watts
        # A fan's draw grows with the cube of its speed.
        watts -= PARTS[gpu.part].fans_watts * (1 - fan_ratio(gpu, machine.inlet_celsius) ** 3)
    return watts / SUPPLY_EFFICIENCY_RATIO


def fan_ratio(gpu: Gpu, inlet_celsius: float) -> float:
    """Return the speed of the fans that cool a GPU. They follow its heat, so they lag its draw."""
    model, variation = board(gpu)
    full_watts = model.limit_max_watts * variation.demand_ratio
    full_rise_celsius = full_watts * variation.thermal_resistance_celsius_per_watt
    return min(1.0, max(0.0, gpu.temperature_celsius - inlet_celsius) / full_rise_celsius)
