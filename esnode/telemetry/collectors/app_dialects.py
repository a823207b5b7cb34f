"""Map inference servers' metric names to token counts, queue lengths and latencies.

A *dialect* is the set of metric names of one server. An *engine* runs the model, and a *front end*
relays requests to engines. With *disaggregated* serving, a *prefill* worker processes the prompt
and a *decode* worker generates the output. `absent` collects the reasons for missing values.

Disjoint series are summed over all labels except the model. A sum with an invalid term is omitted,
because a partial sum would look like a counter reset. Request counters, such as Triton's
`nv_inference_request_success`, are never reported as tokens.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.readings.app import AppReading, LatencyTotal, TokenCount
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.app_series import ScrapedSample, disjoint_series

PROMPT = "prompt"
GENERATION = "generation"
UNKNOWN = "unknown"

GENERIC_ENDING = "tokens_total"
"""Suffix of token counters in the generic dialect."""

PROGRESS = "esnode_progress_total"
"""A counter of work done, which any job may export for the power optimizer."""

SERIES_MAX = 200
"""Cardinality limit for token counters per endpoint."""

_MODEL_LABELS = ("model_name", "model")

_PROMPT_WORDS = frozenset({"prompt", "input"})
_GENERATION_WORDS = frozenset({"generation", "generated", "output", "completion"})
_PARTIAL_WORDS = frozenset({"cache", "cached", "draft", "accepted", "rejected", "reasoning"})
"""Name parts of counters that overlap with others and would be counted twice."""
_FRONTEND_WORDS = frozenset({"frontend", "router", "gateway", "proxy", "litellm"})

_ROLE_LABELS = ("engine_type", "dynamo_component")
_NOT_COMPUTED = {"prefill": GENERATION, "decode": PROMPT}
"""By a disaggregated worker's role, the kind of token that it reports but does not compute."""
_BY_SOURCE = "vllm:prompt_tokens_by_source_total"
_TRANSFERRED = "external_kv_transfer"


@dataclass(frozen=True, slots=True, kw_only=True)
class Gauge:
    """Selects a request gauge by name and, optionally, labels."""

    name: str
    labels: Mapping[str, str] = field(default_factory=dict)
    excluded_models: str = ""
    """Models whose names contain this text are not counted."""

    def selects(self, sample: ScrapedSample) -> bool:
        """Whether the sample is a series of this gauge."""
        if sample.name != self.name or not self.labels.items() <= sample.labels.items():
            return False
        return not self.excluded_models or self.excluded_models not in _model(sample).lower()


_Latency = tuple[str, str]
"""The counters of the seconds and of the observations."""


def _histograms(*names: str) -> tuple[_Latency, ...]:
    return tuple((f"{name}_sum", f"{name}_count") for name in names)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """One server's metric names. Of several gauges, the first one present is used."""

    engine: str
    tokens: Mapping[str, str]
    """Token kind by counter name."""
    running: tuple[Gauge, ...] = ()
    waiting: tuple[Gauge, ...] = ()
    is_frontend: bool = False
    """The server relays to engines, and its `running` gauge includes waiting requests."""
    kind_label: str = ""
    """The label that tells prompt from generated tokens, if the name does not."""
    first_token: tuple[_Latency, ...] = ()
    """The counters for the time to the first token; the first pair that is present is used."""
    next_token: tuple[_Latency, ...] = ()
    """The counters for the time between tokens, likewise."""

    def names(self) -> frozenset[str]:
        """Every name that this dialect reads."""
        gauges = (*self.running, *self.waiting)
        return frozenset({*self.tokens, *(gauge.name for gauge in gauges)})


DIALECTS = (
    # Source: vLLM, "Production Metrics". Triton's vLLM backend gives the same names with `model`.
    Dialect(
        engine="vllm",
        tokens={
            "vllm:prompt_tokens_total": PROMPT,
            "vllm:generation_tokens_total": GENERATION,
        },
        running=(Gauge(name="vllm:num_requests_running"),),
        waiting=(Gauge(name="vllm:num_requests_waiting"),),
        first_token=_histograms("vllm:time_to_first_token_seconds"),
        next_token=_histograms(
            "vllm:inter_token_latency_seconds", "vllm:time_per_output_token_seconds"
        ),
    ),
    # Source: SGLang, "Production Metrics".
    Dialect(
        engine="sglang",
        tokens={
            "sglang:prompt_tokens_total": PROMPT,
            "sglang:generation_tokens_total": GENERATION,
        },
        running=(Gauge(name="sglang:num_running_reqs"),),
        waiting=(Gauge(name="sglang:num_queue_reqs"),),
        first_token=_histograms("sglang:time_to_first_token_seconds"),
        next_token=_histograms(
            "sglang:inter_token_latency_seconds", "sglang:time_per_output_token_seconds"
        ),
    ),
    # Source: text-generation-inference, "Metrics": histograms by request, whose sums are tokens.
    Dialect(
        engine="tgi",
        tokens={
            "tgi_request_input_length_sum": PROMPT,
            "tgi_request_generated_tokens_sum": GENERATION,
        },
        running=(Gauge(name="tgi_batch_current_size"),),
        waiting=(Gauge(name="tgi_queue_size"),),
        next_token=_histograms("tgi_request_mean_time_per_token_duration"),
    ),
    # Source: Triton, "Metrics", and the metrics of its TensorRT-LLM backend. Tokens come from that
    # backend alone. An ensemble's request is pending only at its current step, so steps are summed,
    # except postprocessing: when streaming, that step queues one request per generated token.
    Dialect(
        engine="triton",
        tokens={
            "nv_llm_input_token_len_sum": PROMPT,
            "nv_llm_output_token_len_sum": GENERATION,
        },
        running=(Gauge(name="nv_trt_llm_request_metrics", labels={"request_type": "scheduled"}),),
        waiting=(
            Gauge(name="nv_trt_llm_request_metrics", labels={"request_type": "waiting"}),
            Gauge(name="nv_inference_pending_request_count", excluded_models="postprocess"),
        ),
    ),
    # Source: TensorRT-LLM's metrics collector, served by trtllm-serve at /prometheus/metrics.
    Dialect(
        engine="trtllm",
        tokens={
            "trtllm_prompt_tokens_total": PROMPT,
            "trtllm_generation_tokens_total": GENERATION,
        },
        running=(Gauge(name="trtllm_num_requests_running"),),
        waiting=(Gauge(name="trtllm_num_requests_waiting"),),
        first_token=_histograms("trtllm_time_to_first_token_seconds"),
        next_token=_histograms("trtllm_time_per_output_token_seconds"),
    ),
    # Source: llama.cpp, tools/server/README.md. One model, so no label.
    Dialect(
        engine="llamacpp",
        tokens={
            "llamacpp:prompt_tokens_total": PROMPT,
            "llamacpp:tokens_predicted_total": GENERATION,
        },
        running=(Gauge(name="llamacpp:requests_processing"),),
        waiting=(Gauge(name="llamacpp:requests_deferred"),),
        next_token=(
            ("llamacpp:tokens_predicted_seconds_total", "llamacpp:tokens_predicted_total"),
        ),
    ),
    # Front ends come last: an endpoint that also relays its engines' metrics is read as those.
    # Source: NVIDIA Dynamo, "Metrics Catalog". Older releases have only the output histogram.
    Dialect(
        engine="dynamo",
        tokens={
            "dynamo_frontend_input_sequence_tokens_sum": PROMPT,
            "dynamo_frontend_output_tokens_total": GENERATION,
            "dynamo_frontend_output_sequence_tokens_sum": GENERATION,
        },
        running=(
            Gauge(name="dynamo_frontend_active_requests"),
            Gauge(name="dynamo_frontend_inflight_requests"),
        ),
        waiting=(
            Gauge(name="dynamo_frontend_queued_requests"),
            Gauge(name="dynamo_frontend_stage_requests"),
        ),
        is_frontend=True,
    ),
    # Source: SGLang Model Gateway, its metric descriptions.
    Dialect(
        engine="sglang-gateway",
        tokens={"smg_router_tokens_total": UNKNOWN},
        kind_label="token_type",
        is_frontend=True,
    ),
    # Source: Gateway API Inference Extension, the endpoint picker's metrics. llm-d's picker
    # has deprecated those names, and serves them beside its own.
    Dialect(
        engine="inference-gateway",
        tokens={
            "inference_objective_input_tokens_sum": PROMPT,
            "inference_objective_output_tokens_sum": GENERATION,
            "llm_d_epp_request_input_tokens_sum": PROMPT,
            "llm_d_epp_request_output_tokens_sum": GENERATION,
        },
        running=(
            Gauge(name="inference_objective_running_requests"),
            Gauge(name="llm_d_epp_request_running"),
        ),
        is_frontend=True,
    ),
)

KNOWN_NAMES = frozenset(name for dialect in DIALECTS for name in dialect.names())

_LATENCY_NAMES = frozenset(
    name
    for dialect in DIALECTS
    for names in (*dialect.first_token, *dialect.next_token)
    for name in names
)

_CANONICAL_NAMES = {
    prefix + name.replace(":", separator): name
    for name in (*KNOWN_NAMES, *_LATENCY_NAMES, _BY_SOURCE)
    for prefix in ("", "ray_")
    for separator in (":", "_")
}
"""Gateways and some releases write ``sglang_`` for ``sglang:``, and Ray adds a prefix."""


def is_of_interest(name: str) -> bool:
    """Whether any dialect may read this metric: the others need not be parsed."""
    return name in _CANONICAL_NAMES or name == PROGRESS or name.endswith(GENERIC_ENDING)


def read_samples(endpoint: str, samples: Iterable[ScrapedSample]) -> AppReading:
    """Convert samples to a reading, using the first dialect that matches any of them."""
    selected = _one_spelling(list(samples))
    present = {sample.name for sample in selected}
    for dialect in DIALECTS:
        if not present.isdisjoint(dialect.names()):
            return _apply_dialect(endpoint, dialect, selected)
    return _apply_dialect(endpoint, _generic_dialect(selected), selected)


def _one_spelling(samples: list[ScrapedSample]) -> list[ScrapedSample]:
    """Give metrics their canonical names, and drop copies under other spellings."""
    selected = _one_name(samples, lambda name: _CANONICAL_NAMES.get(name, name))
    return [
        replace(sample, name=_CANONICAL_NAMES.get(sample.name, sample.name)) for sample in selected
    ]


def _one_name(samples: list[ScrapedSample], meaning: Callable[[str], str]) -> list[ScrapedSample]:
    """Of a model's metrics with the same meaning, keep the metric with the shortest name."""
    chosen: dict[tuple[str, str], str] = {}
    for sample in sorted(samples, key=lambda sample: (len(sample.name), sample.name)):
        chosen.setdefault((_model(sample), meaning(sample.name)), sample.name)
    return [
        sample for sample in samples if chosen[_model(sample), meaning(sample.name)] == sample.name
    ]


def _model(sample: ScrapedSample) -> str:
    return next((sample.labels[label] for label in _MODEL_LABELS if label in sample.labels), "")


def _apply_dialect(endpoint: str, dialect: Dialect, samples: list[ScrapedSample]) -> AppReading:
    absent: list[Absence] = []
    tokens = _count_tokens(dialect, samples, absent)
    progress = _sum_gauge("progress", (Gauge(name=PROGRESS),), samples, absent)
    if not tokens and not absent and progress is None:
        absent.append(
            Absence(what="tokens", reason=f"no token counter of {dialect.engine} at this endpoint")
        )
    running = _sum_gauge("requests_running", dialect.running, samples, absent)
    waiting = _sum_gauge("requests_waiting", dialect.waiting, samples, absent)
    if dialect.is_frontend and running is not None and waiting is not None:
        running = max(0.0, running - waiting)
    return AppReading(
        endpoint=endpoint,
        engine=dialect.engine,
        is_frontend=dialect.is_frontend,
        tokens=tokens,
        progress_total=progress,
        requests_running=running,
        requests_waiting=waiting,
        absent=tuple(absent),
        first_token_latency=_sum_latency(dialect.first_token, samples),
        token_latency=_sum_latency(dialect.next_token, samples),
    )


def _sum_latency(names: Iterable[_Latency], samples: list[ScrapedSample]) -> LatencyTotal | None:
    """Sum the first of the latencies that the endpoint has; None if a term is invalid."""
    for pair in names:
        seconds, counts = (
            disjoint_series((sample for sample in samples if sample.name == name), is_gauge=False)
            for name in pair
        )
        if seconds and counts:
            if not all(sample.is_count for sample in (*seconds, *counts)):
                return None
            return LatencyTotal(
                seconds=sum(sample.value for sample in seconds),
                count=sum(sample.value for sample in counts),
            )
    return None


def _generic_dialect(samples: Iterable[ScrapedSample]) -> Dialect:
    """Infer token kinds from the names of counters that have a model label."""
    kinds = {
        sample.name: _guess_kind(sample.name)
        for sample in samples
        if sample.name not in (PROGRESS, _BY_SOURCE, *_LATENCY_NAMES)
        and any(label in sample.labels for label in _MODEL_LABELS)
        and _PARTIAL_WORDS.isdisjoint(_words(sample.name))
    }
    if UNKNOWN in kinds.values() and len(set(kinds.values())) > 1:
        # A counter of unknown kind is probably the sum of the others.
        kinds = {name: kind for name, kind in kinds.items() if kind != UNKNOWN}
    is_frontend = bool(kinds) and all(_words(name) & _FRONTEND_WORDS for name in kinds)
    return Dialect(engine="generic", tokens=kinds, is_frontend=is_frontend)


def _guess_kind(name: str) -> str:
    words = _words(name)
    if words & _PROMPT_WORDS:
        return PROMPT
    return GENERATION if words & _GENERATION_WORDS else UNKNOWN


def _words(name: str) -> frozenset[str]:
    return frozenset(name.replace(":", "_").lower().split("_"))


def _count_tokens(
    dialect: Dialect, samples: list[ScrapedSample], absent: list[Absence]
) -> tuple[TokenCount, ...]:
    """Sum the counters by model and kind, in that order.

    With disaggregated serving, a prefill worker and a decode worker report the same tokens. Each
    counts only those that it has computed.
    """
    sums: dict[tuple[str, str], float] = {}
    unusable: dict[tuple[str, str], str] = {}
    omitted: dict[tuple[str, str], None] = {}
    counters = _one_name(
        [sample for sample in samples if sample.name in dialect.tokens], dialect.tokens.__getitem__
    )
    transferred = _transferred_tokens(samples)
    # Some SGLang releases give the role on their gauges only.
    roles = {"" if dialect.is_frontend else _role(sample) for sample in samples} - {""}
    only_role = roles.pop() if len(roles) == 1 and not _has_unified_gauge(dialect, samples) else ""
    for sample in disjoint_series(counters, is_gauge=False):
        kind = dialect.tokens[sample.name]
        if dialect.kind_label:
            label = sample.labels.get(dialect.kind_label, "")
            if _words(label) & _PARTIAL_WORDS:
                continue
            kind = _guess_kind(label)
        key = (_model(sample), kind)
        if key not in sums and len(sums) >= SERIES_MAX:
            omitted[key] = None
            continue
        if not sample.is_count:
            unusable[key] = f"{sample.name} is {sample.value}"
            continue
        # Subtract the tokens that the other worker computed: the reported number of transferred
        # tokens, or else all tokens of the kind that this role does not compute.
        computed_elsewhere = None
        if kind == PROMPT:
            computed_elsewhere = transferred.get(frozenset(sample.labels.items()))
        if computed_elsewhere is None:
            is_other_workers_kind = _NOT_COMPUTED.get(_role(sample) or only_role) == kind
            computed_elsewhere = (
                sample.value if is_other_workers_kind and not dialect.is_frontend else 0.0
            )
        sums[key] = sums.get(key, 0.0) + max(0.0, sample.value - computed_elsewhere)
    if omitted:
        reason = f"limit of {SERIES_MAX} token series reached; {len(omitted)} more are omitted"
        absent.append(Absence(what="tokens", reason=reason))
    for (model, kind), reason in sorted(unusable.items()):
        absent.append(Absence(what=f"tokens:{model}:{kind}", reason=reason))
    return tuple(
        TokenCount(model=model, kind=kind, tokens_total=total)
        for (model, kind), total in sorted(sums.items())
        if (model, kind) not in unusable
    )


def _role(sample: ScrapedSample) -> str:
    """Return ``prefill`` or ``decode`` for a disaggregated worker's series; otherwise empty."""
    values = (sample.labels.get(label, "") for label in _ROLE_LABELS)
    return next((value for value in values if value in _NOT_COMPUTED), "")


def _has_unified_gauge(dialect: Dialect, samples: list[ScrapedSample]) -> bool:
    """Whether a worker without a role, which does both prefill and decode, reports requests."""
    return any(
        gauge.selects(sample) and not _role(sample)
        for gauge in dialect.running
        for sample in samples
    )


def _transferred_tokens(samples: list[ScrapedSample]) -> dict[frozenset[tuple[str, str]], float]:
    """Return the prompt tokens that vLLM received from elsewhere, by its counter's labels."""
    return {
        frozenset(sample.labels.items() - {("source", _TRANSFERRED)}): sample.value
        for sample in samples
        if sample.name == _BY_SOURCE
        and sample.labels.get("source") == _TRANSFERRED
        and sample.is_count
    }


def _sum_gauge(
    what: str, gauges: Iterable[Gauge], samples: Iterable[ScrapedSample], absent: list[Absence]
) -> float | None:
    """Sum the first of the gauges that the endpoint has."""
    selected = list(samples)
    for gauge in gauges:
        series = disjoint_series(filter(gauge.selects, selected), is_gauge=True)
        if not series:
            continue
        if all(sample.is_count for sample in series):
            return sum(sample.value for sample in series)
        bad = next(sample.value for sample in series if not sample.is_count)
        absent.append(Absence(what=what, reason=f"{gauge.name} is {bad}"))
        return None
    return None
