"""Encoding of node and rack states.

Nodes gossip these states to each other. A state is one array, and each field is identified only by
its position, so the encoder and the decoder must list the fields in the same order.

For mixed-version clusters, fields are only appended, missing fields have defaults and extra fields
are ignored. Measurements are sent as integer tenths, ratios as thousandths.
"""

import contextlib
import math
from collections.abc import Callable, Iterator, Sequence

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_number, read_printable
from cluster.base.ids import parse_rack
from cluster.base.structs import replace
from cluster.power.ledger.commands import read_domain_id
from cluster.power.ledger.row_wire import decode_row, encode_row
from cluster.power.meter import RACK_METERS_MAX, MeterReport, MeterState
from cluster.power.regulator import BudgetControl
from cluster.power.rows import AccountReport
from cluster.power.units import PowerDomainId
from cluster.status.all_clear import AllClear, ClearDomain
from cluster.status.condition_wire import decode_conditions, encode_conditions
from cluster.status.model import (
    FLAGS_MAX,
    GPUS_MAX,
    TEXT_CHARACTERS_MAX,
    GpuDigest,
    JobCounts,
    MetricsEndpoint,
    NodeState,
    RackBudgetSummary,
    RackState,
    Total,
)
from cluster.status.unmet import decode_checks, decode_summaries, encode_checks, encode_summaries
from cluster.status.work import decode_work, encode_work

STATE_BYTES_MAX = 980
"""Leaves room for names and a signature in a 1100-byte statement."""
_FORMAT = 1
_TENTHS = 10
_THOUSANDTHS = 1000
_NUMBER_MAX = 2**53
_CLEAR_DOMAINS_MAX = 6
_COUNTS_MAX = 16
_ROWS_MAX = 8
_CHANGES_MAX = 8
_INFORMATIVE_FIELDS = 3
_WAITING_AT = 25
"""Field index of the counts of non-running jobs."""
_CONTROLS: dict[BudgetControl | None, int] = {
    BudgetControl.CAP: 1,
    BudgetControl.METER: 2,
    BudgetControl.EXCEEDED: 3,
}
_LOADS = {"compute": 1, "decode": 2}


def encode_node_state(state: NodeState) -> bytes:
    """Encode a node state: at most 1000 bytes for 16 GPUs, plus power account reports."""
    # The document is these fields, then optional ones. Among those, the conditions and the work
    # digest have a variable size, so they are encoded last, into the room that is left.
    fields: tuple[Value, ...] = (
        _FORMAT,
        _truncate(state.agent_version),
        _scale(state.power_draw_watts, _TENTHS),
        _truncate(state.power_draw_source),
        state.is_power_draw_estimated,
        _scale(state.power_draw_age_seconds, _TENTHS),
        _scale(state.power_cap_watts, _TENTHS),
        _scale(state.gpu_draw_watts, _TENTHS),
        _scale(state.gpu_cap_watts, _TENTHS),
        _scale(state.gpu_limit_watts, _TENTHS),
        state.gpu_count,
        state.gpu_healthy_count,
        state.gpu_busy_count,
        tuple(_encode_gpu(gpu) for gpu in state.gpus[:GPUS_MAX]),
        _scale(state.cpu_utilization_ratio, _THOUSANDTHS),
        _scale(state.memory_used_ratio, _THOUSANDTHS),
        _scale(state.temperature_max_celsius, _TENTHS),
        state.jobs.running,
        state.degradation_score,
        tuple(_truncate(flag) for flag in state.flags[:FLAGS_MAX]),
        _scale(state.loop_lag_seconds, _THOUSANDTHS),
    )
    rows = tuple(
        (domain_id, encode_document(encode_row(row)))
        for domain_id, row in state.power_rows[:_ROWS_MAX]
    )
    before_conditions: tuple[Value, ...] = (
        rows,
        _scale(state.power_lowest_watts, _TENTHS),
        _scale(state.power_highest_watts, _TENTHS),
        state.is_power_unset,
        _encode_waiting(state.jobs),
        state.supports_layout_changes,
        state.acknowledged_changes[:_CHANGES_MAX],
        _encode_endpoint(state.metrics_endpoint),
        _encode_meters(state.meters),
        _CONTROLS.get(state.budget_control),
    )
    conditions = None
    after_conditions = (
        state.supports_nested_domains,
        _encode_meters(state.domain_meters),
        encode_checks(state.power_checks),
    )
    trimmed_after = _trim_defaults((*after_conditions, *_last_fields(state, ())))
    if state.conditions or state.omitted_condition_count:
        free_bytes = STATE_BYTES_MAX - len(
            encode_document((*fields, *before_conditions, *trimmed_after))
        )
        conditions = encode_conditions(state.conditions, state.omitted_condition_count, free_bytes)
    # The work digest, the GPUs' demands and the control modes only inform, so they take no room
    # from accounts, meters or conditions.
    for extras in _informative_fields(state):
        data = encode_document(
            (
                *fields,
                *before_conditions,
                conditions,
                *after_conditions,
                *_last_fields(state, extras, state.control_modes),
            )
        )
        if len(data) <= STATE_BYTES_MAX:
            return data
    return encode_document(
        (*fields, *_trim_defaults((*before_conditions, conditions, *trimmed_after)))
    )


def _last_fields(
    state: NodeState, informative: tuple[Value, ...], modes: str = ""
) -> tuple[Value, ...]:
    """Append the pooled draw and the modes. Peers rely on that draw, so it is never omitted."""
    pooled = state.pooled_draw_watts
    last = _trim_defaults(
        (None if pooled is None else _scale(max(1.0, pooled), 1), _truncate(modes))
    )
    omitted = (None,) * (_INFORMATIVE_FIELDS - len(informative))
    return (*informative, *omitted, *last) if last else informative


def _informative_fields(state: NodeState) -> Iterator[tuple[Value, ...]]:
    """Yield the work digest and the GPUs' demands, in ever shorter forms."""
    if demands := _encode_demands(state.gpus[:GPUS_MAX]):
        yield (encode_work(state.work), *demands)
    if state.work is not None:
        yield (encode_work(state.work),)
        yield (encode_work(state.work.without_names()),)
    if state.control_modes:
        yield ()


def _encode_demands(gpus: Sequence[GpuDigest]) -> tuple[Value, ...]:
    """Encode the GPUs' uncapped draws and loads as two arrays, in at most 4 bytes for each GPU."""
    watts = tuple(_scale(gpu.uncapped_draw_watts, 1) for gpu in gpus)
    loads = tuple(_LOADS.get(gpu.load) for gpu in gpus)
    return _trim_defaults((_trim_defaults(watts), _trim_defaults(loads)))


def _with_demands(gpus: Sequence[GpuDigest], watts: Value, loads: Value) -> tuple[GpuDigest, ...]:
    """Add the result of `_encode_demands`. Invalid and unknown values count as absent."""
    if not watts and not loads:
        return tuple(gpus)
    draws = _Fields(watts if isinstance(watts, tuple) else ())
    codes = _Fields(loads if isinstance(loads, tuple) else ())
    described = []
    for gpu in gpus:
        draw_watts = draws.scaled_or_none(1)
        code = codes.next()
        described.append(
            replace(
                gpu,
                uncapped_draw_watts=draw_watts if draw_watts and draw_watts > 0 else None,
                load=next((load for load, known in _LOADS.items() if known == code), ""),
            )
        )
    return tuple(described)


def decode_node_state(data: bytes) -> NodeState:
    """Decode a node state, or raise `Malformed`."""
    document = _document(data)
    # Arguments are evaluated in the order of the wire format. Only the counts of waiting jobs are
    # read out of turn, so a second reader continues after them.
    fields = _Fields(document, start=1)
    after_waiting = _Fields(document, start=_WAITING_AT + 1)
    state = NodeState(
        agent_version=fields.text(),
        power_draw_watts=fields.scaled(_TENTHS),
        power_draw_source=fields.text(),
        is_power_draw_estimated=fields.flag(),
        power_draw_age_seconds=fields.scaled(_TENTHS),
        power_cap_watts=fields.scaled(_TENTHS),
        gpu_draw_watts=fields.scaled(_TENTHS),
        gpu_cap_watts=fields.scaled(_TENTHS),
        gpu_limit_watts=fields.scaled(_TENTHS),
        gpu_count=fields.count(),
        gpu_healthy_count=fields.count(),
        gpu_busy_count=fields.count(),
        gpus=fields.array(_decode_gpu, GPUS_MAX),
        cpu_utilization_ratio=fields.scaled(_THOUSANDTHS),
        memory_used_ratio=fields.scaled(_THOUSANDTHS),
        temperature_max_celsius=fields.scaled(_TENTHS),
        jobs=_decode_jobs(fields.count(), fields.at(_WAITING_AT)),
        degradation_score=fields.count(),
        flags=fields.array(_read_text, FLAGS_MAX),
        loop_lag_seconds=fields.scaled(_THOUSANDTHS),
        power_rows=_decode_rows(fields.next()),
        power_lowest_watts=fields.scaled_or_none(_TENTHS),
        power_highest_watts=fields.scaled_or_none(_TENTHS),
        is_power_unset=fields.flag(),
        supports_layout_changes=after_waiting.flag(),
        acknowledged_changes=after_waiting.array(_read_text, _CHANGES_MAX),
        metrics_endpoint=_decode_endpoint(after_waiting.next()),
        meters=_decode_meters(after_waiting.next()),
        budget_control=_decode_control(after_waiting.next()),
    )
    conditions, omitted_count = decode_conditions(after_waiting.next())
    return replace(
        state,
        conditions=conditions,
        omitted_condition_count=omitted_count,
        supports_nested_domains=after_waiting.flag(),
        domain_meters=_decode_meters(after_waiting.next()),
        power_checks=decode_checks(after_waiting.next()),
        work=decode_work(after_waiting.next()),
        gpus=_with_demands(state.gpus, after_waiting.next(), after_waiting.next()),
        pooled_draw_watts=after_waiting.scaled_or_none(1),
        control_modes=after_waiting.text(),
    )


def encode_rack_state(state: RackState) -> bytes:
    """Encode a rack summary in about 150 bytes."""
    fields: tuple[Value, ...] = (
        _FORMAT,
        state.rack,
        state.counts,
        _encode_total(state.power_draw_watts),
        _encode_total(state.power_cap_watts),
        _scale(state.power.budget_watts, _TENTHS),
        state.gpu_count,
        state.gpu_healthy_count,
        state.gpu_busy_count,
        _scale(state.temperature_max_celsius, _TENTHS),
        tuple((_truncate(version), count) for version, count in state.versions[:_COUNTS_MAX]),
    )
    optional_fields: tuple[Value, ...] = (
        _scale(state.power.stranded_watts, _TENTHS),
        _truncate(state.power.grade),
        state.jobs.running,
        _encode_waiting(state.jobs),
        _scale(state.power.peak_watts, _TENTHS),
        state.all_clear.is_quiet,
        state.all_clear.is_frozen,
        tuple(
            _encode_clear_domain(domain)
            for domain in state.all_clear.domains[:_CLEAR_DOMAINS_MAX]
            if domain.domain_id
            == _truncate(domain.domain_id)  # a truncated ID could name another domain
        ),
        state.power.is_shadow,
        _scale(state.power.predicted_cap_min_watts, 1),
        _scale(state.power.predicted_cap_max_watts, 1),
        encode_summaries(state.power.unmet),
        encode_work(state.work),
        _scale(state.power.predicted_slowdown_ratio, _THOUSANDTHS),
    )
    return encode_document((*fields, *_trim_defaults(optional_fields)))


def decode_rack_state(data: bytes) -> RackState:
    """Decode a rack summary, or raise `Malformed`."""
    fields = _Fields(_document(data), start=1)
    state = RackState(
        rack=parse_rack(fields.text()),
        counts=fields.array(_read_count, _COUNTS_MAX),
        power_draw_watts=_decode_total(fields.next()),
        power_cap_watts=_decode_total(fields.next()),
        power=RackBudgetSummary(budget_watts=fields.scaled(_TENTHS)),
        gpu_count=fields.count(),
        gpu_healthy_count=fields.count(),
        gpu_busy_count=fields.count(),
        temperature_max_celsius=fields.scaled(_TENTHS),
        versions=fields.array(_read_count, _COUNTS_MAX),
    )
    # Older versions omit these fields.
    stranded_watts = fields.scaled(_TENTHS)
    grade = fields.text()
    jobs = _decode_jobs(fields.count(), fields.next())
    power = replace(
        state.power,
        stranded_watts=stranded_watts,
        grade=grade,
        peak_watts=fields.scaled_or_none(_TENTHS),
    )
    try:
        all_clear = AllClear(
            is_quiet=fields.flag(),
            is_frozen=fields.flag(),
            domains=fields.array(_decode_clear_domain, _CLEAR_DOMAINS_MAX),
        )
    except Malformed:
        all_clear = AllClear()
    power = replace(
        power,
        is_shadow=fields.flag(),
        predicted_cap_min_watts=fields.scaled_or_none(1),
        predicted_cap_max_watts=fields.scaled_or_none(1),
        unmet=decode_summaries(fields.next()),
    )
    work = decode_work(fields.next())
    power = replace(power, predicted_slowdown_ratio=fields.scaled_or_none(_THOUSANDTHS))
    return replace(state, power=power, jobs=jobs, all_clear=all_clear, work=work)


def _encode_clear_domain(domain: ClearDomain) -> Value:
    watts = (
        _scale(value, 1) for value in (domain.limit_watts, domain.draw_watts, domain.caps_watts)
    )
    return (
        domain.domain_id,
        domain.sequence,
        domain.grade,
        *watts,
        domain.is_draw_complete,
        domain.is_binding,
    )


def _decode_clear_domain(value: Value) -> ClearDomain:
    if not isinstance(value, tuple):
        raise Malformed("summary has an invalid domain")
    fields = _Fields(value)
    return ClearDomain(
        domain_id=fields.text(),
        sequence=fields.count() or 0,
        grade=fields.text(),
        limit_watts=fields.count(),
        draw_watts=fields.count(),
        caps_watts=fields.count(),
        is_draw_complete=fields.flag(),
        is_binding=fields.flag(),
    )


class _Fields:
    """Reads array fields in sequence; missing fields are None."""

    def __init__(self, fields: Sequence[Value], start: int = 0) -> None:
        self._fields = fields
        self._index = start

    def next(self) -> Value:
        index = self._index
        self._index += 1
        return self._fields[index] if index < len(self._fields) else None

    def at(self, index: int) -> Value:
        """Read a field by index without advancing."""
        return self._fields[index] if index < len(self._fields) else None

    def scaled(self, scale: int) -> float | None:
        value = _read_number(self.next())
        return None if value is None else value / scale

    def scaled_or_none(self, scale: int) -> float | None:
        """Like `scaled`, but return None for an invalid value."""
        try:
            return self.scaled(scale)
        except Malformed:
            return None

    def count(self) -> int | None:
        value = _read_number(self.next())
        if value is not None and value < 0:
            raise Malformed("state has a negative count")
        return value

    def text(self) -> str:
        value = self.next()
        return "" if value is None else _read_text(value)

    def flag(self) -> bool:
        return self.next() is True

    def optional_flag(self) -> bool | None:
        value = self.next()
        return value if isinstance(value, bool) else None

    def array[ValueT](self, read: Callable[[Value], ValueT], count_max: int) -> tuple[ValueT, ...]:
        value = self.next()
        if value is None:
            return ()
        if not isinstance(value, tuple) or len(value) > count_max:
            raise Malformed("state has an invalid or oversized array")
        return tuple(read(item) for item in value)


def _encode_gpu(gpu: GpuDigest) -> Value:
    return (
        gpu.index,
        gpu.is_up,
        _scale(gpu.power_draw_watts, _TENTHS),
        _scale(gpu.power_cap_watts, _TENTHS),
        _scale(gpu.utilization_ratio, _THOUSANDTHS),
        _scale(gpu.memory_used_ratio, _THOUSANDTHS),
        _scale(gpu.temperature_celsius, _TENTHS),
        gpu.is_throttled,
    )


def _decode_gpu(value: Value) -> GpuDigest:
    if not isinstance(value, tuple):
        raise Malformed("state has an invalid GPU entry")
    fields = _Fields(value)
    return GpuDigest(
        index=fields.count() or 0,
        is_up=fields.flag(),
        power_draw_watts=fields.scaled(_TENTHS),
        power_cap_watts=fields.scaled(_TENTHS),
        utilization_ratio=fields.scaled(_THOUSANDTHS),
        memory_used_ratio=fields.scaled(_THOUSANDTHS),
        temperature_celsius=fields.scaled(_TENTHS),
        is_throttled=fields.optional_flag(),
    )


def _decode_rows(value: Value) -> tuple[tuple[PowerDomainId, AccountReport], ...]:
    """Decode account reports, skipping invalid ones."""
    if not isinstance(value, tuple):
        return ()
    rows: list[tuple[PowerDomainId, AccountReport]] = []
    for entry in value[:_ROWS_MAX]:
        match entry:
            case (str() as domain_id, bytes() as row):
                with contextlib.suppress(Malformed):
                    rows.append((read_domain_id(domain_id), decode_row(decode_document(row))))
            case _:
                continue
    return tuple(rows)


def _trim_defaults(fields: tuple[Value, ...]) -> tuple[Value, ...]:
    """Drop trailing default fields to save bandwidth."""
    end = len(fields)
    while end and _is_default(fields[end - 1]):
        end -= 1
    return fields[:end]


def _is_default(value: Value) -> bool:
    return value is False or value in (None, (), "")  # 0 equals False, but is a real value


def _decode_control(value: Value) -> BudgetControl | None:
    return next((control for control, code in _CONTROLS.items() if code == value), None)


def _encode_endpoint(endpoint: MetricsEndpoint | None) -> Value:
    return None if endpoint is None else (endpoint.port, endpoint.is_tls, _truncate(endpoint.host))


def _decode_endpoint(value: Value) -> MetricsEndpoint | None:
    match value:
        case (int() as port, bool() as is_tls, str() as host, *_) if 0 < port <= 65_535:
            return MetricsEndpoint(port=int(port), is_tls=is_tls, host=_read_text(host))
        case _:
            return None


def encode_meters(meters: tuple[MeterReport, ...]) -> bytes:
    """Encode a node's meter reports for another rack; empty if there are none."""
    return encode_document(_encode_meters(meters)) if meters else b""


def decode_meters(data: bytes) -> tuple[MeterReport, ...]:
    """Decode the result of `encode_meters`. Malformed reports count as absent."""
    try:
        return _decode_meters(decode_document(data)) if data else ()
    except Malformed:
        return ()


def _encode_meters(meters: tuple[MeterReport, ...]) -> tuple[Value, ...]:
    return tuple(map(_encode_meter, meters[:RACK_METERS_MAX]))


def _encode_meter(meter: MeterReport) -> Value:
    return (
        _truncate(meter.id),
        meter.fingerprint,
        str(meter.state),
        _scale(meter.watts, _TENTHS),
        _scale(meter.age_seconds, _TENTHS),
        _scale(meter.max_age_seconds, _TENTHS),
        *_trim_defaults((_scale(meter.interval_seconds, _TENTHS), meter.currents or None)),
    )


def _decode_meters(value: Value) -> tuple[MeterReport, ...]:
    meters = value[:RACK_METERS_MAX] if isinstance(value, tuple) else ()
    return tuple(_decode_meter(_Fields(meter)) for meter in meters if isinstance(meter, tuple))


def _decode_meter(fields: _Fields) -> MeterReport:
    name = fields.text()
    fingerprint = fields.count()
    state_name = fields.text()
    state = next((state for state in MeterState if state == state_name), MeterState.INVALID)
    watts = fields.scaled(_TENTHS)
    if state is MeterState.OK and (watts is None or watts < 0):
        state = MeterState.INVALID
    return MeterReport(
        id=name,
        fingerprint=fingerprint or 0,
        state=state,
        watts=watts if state is MeterState.OK else None,
        age_seconds=max(0.0, fields.scaled(_TENTHS) or 0.0),
        max_age_seconds=fields.scaled(_TENTHS) or 0.0,
        interval_seconds=fields.scaled(_TENTHS),
        currents=currents if isinstance(currents := fields.next(), bytes) else b"",
    )


def _encode_waiting(jobs: JobCounts) -> Value:
    counts = (jobs.migrating, jobs.held, jobs.queued)
    return None if counts == (None, None, None) else counts


def _decode_jobs(running: int | None, waiting: Value) -> JobCounts:
    """Build job counts. Older versions omit `waiting`, the counts of non-running jobs."""
    fields = _Fields(waiting if isinstance(waiting, tuple) else ())
    return JobCounts(
        running=running, migrating=fields.count(), held=fields.count(), queued=fields.count()
    )


def _encode_total(total: Total) -> Value:
    return (
        _scale(total.value, _TENTHS),
        total.known_count,
        total.is_estimated,
        _scale(total.age_seconds, _TENTHS),
    )


def _decode_total(value: Value) -> Total:
    if value is None:
        return Total()
    if not isinstance(value, tuple):
        raise Malformed("state has an invalid total")
    fields = _Fields(value)
    return Total(
        value=fields.scaled(_TENTHS),
        known_count=fields.count() or 0,
        is_estimated=fields.flag(),
        age_seconds=fields.scaled(_TENTHS),
    )


def _document(data: bytes) -> Sequence[Value]:
    document = decode_document(data)
    if not document or document[0] != _FORMAT:
        raise Malformed("unsupported state format")
    return document


def _scale(value: float | None, scale: int) -> int | None:
    if value is None or not math.isfinite(value):
        return None
    return max(-_NUMBER_MAX, min(_NUMBER_MAX, round(value * scale)))


def _truncate(text: str) -> str:
    return text[:TEXT_CHARACTERS_MAX]


def _read_number(value: Value) -> int | None:
    return None if value is None else read_number(value, _NUMBER_MAX, at_least=-_NUMBER_MAX)


def _read_text(value: Value) -> str:
    return read_printable(value, TEXT_CHARACTERS_MAX)


def _read_count(value: Value) -> tuple[str, int]:
    match value:
        case (str() as name, int() as count) if count >= 0 and not isinstance(count, bool):
            return _read_text(name), count
        case _:
            raise Malformed("state has an invalid count")
