"""A closed-loop model of four 8 x H100 nodes that serve an LLM or train.

Limits build queues and stretch training, and the same limits always give the same scores.
`docs/internals/simulation.md` gives the source of each figure.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import pairwise

from esnode.model.speed_curves import LLM_INFERENCE, LLM_TRAINING
from simulations.replay.clock_curves import CLOCKS, DEFAULT_CLOCKS

NODES = 4
GPUS = 8
STEP_SECONDS = 0.1
STEPS = 3000
WARM_UP_SECONDS = 20
IDLE_WATTS = 120
_SLO_TTFT_SECONDS = 2.0
_SLO_TPOT_SECONDS = 0.1
_TRAINING_IDLE_WATTS = 135

# Llama 2 70B on one node, without a cap.
_PREFILL_SECONDS_PER_TOKEN = 95e-6
_ITERATION_SECONDS = 0.030
_DECODE_SECONDS_PER_REQUEST = 0.00031
_CHUNK_TOKENS = 512
_BATCH_MAX = 128
_PREFILL_WATTS = 690
_DECODE_WATTS = 350

_Curve = Sequence[tuple[float, float]]
"""(limit / uncapped draw, relative speed)"""
_DECODE_CURVE = ((0.17, 0), (0.53, 0.81), (0.62, 0.90), (0.71, 0.96), (0.80, 0.98), (1, 1))

Phases = Sequence[tuple[float, float]]
"""(seconds, uncapped watts per GPU) of each phase in a step."""


def _speed(curve: _Curve, ratio: float) -> float:
    for (x0, y0), (x1, y1) in pairwise(curve):
        if ratio < x1:
            return max(1e-3, y0 + (y1 - y0) * (ratio - x0) / (x1 - x0))
    return 1.0


def load_of(phases: Phases, limit_watts: float) -> tuple[float, bool]:
    """Return a GPU's mean draw in a step, and whether it was mostly throttled."""
    joules = sum(seconds * min(watts, limit_watts) for seconds, watts in phases)
    throttled = sum(seconds for seconds, watts in phases if watts > limit_watts)
    return joules / STEP_SECONDS, throttled >= STEP_SECONDS / 2


def clock_ratio(phases: Phases, limit_watts: float, clocks: str = DEFAULT_CLOCKS) -> float:
    """Return the mean SM clock, relative to the highest, on the named recorded curves."""
    compute, decode = CLOCKS[clocks]
    ratios = (
        seconds * _speed(decode if watts == _DECODE_WATTS else compute, limit_watts / watts)
        for seconds, watts in phases
    )
    return sum(ratios) / STEP_SECONDS


@dataclass(eq=False)
class Request:
    """One request. Times are in seconds."""

    arrived: float
    prompt_left: int
    output_tokens: int
    first_token: float = 0.0
    """0 until the first token is ready."""
    done: float = 0.0


class Replica:
    """Continuous batching with chunked prefill, at the pace of the node's slowest GPU.

    An iteration first computes up to one chunk of prompts, then a token for each running request.
    With `decoders`, it computes prompts only, and hands each request to the least busy of them.
    """

    def __init__(self, decoders: Sequence[Replica] = ()) -> None:
        self.waiting: deque[Request] = deque()
        self._handed: deque[Request] = deque()
        # A heap of (last iteration, start order, request).
        self._running: list[tuple[int, int, Request]] = []
        self._prefilled: list[Request] = []
        self._decoders = decoders
        self._iterations = 0
        self._started = 0
        self.prompt_tokens_total = self.generated_tokens_total = 0
        """The tokens that this replica has computed."""
        self._left: list[float] = []
        """Uncapped seconds of prefill and decode; empty between iterations."""

    @property
    def requests(self) -> int:
        """What the server would export as running plus waiting."""
        return len(self.waiting) + len(self._handed) + len(self._running) + len(self._prefilled)

    @property
    def tokens_left(self) -> dict[Request, int]:
        """The tokens that each running request still needs."""
        return {request: last - self._iterations for last, _, request in self._running}

    def _begin(self, now: float) -> None:
        handed = self._handed
        waiting = self.waiting
        running = self._running
        while handed and handed[0].first_token <= now and len(running) < _BATCH_MAX:
            request = handed.popleft()
            self._started = self._started + 1
            last = self._iterations + request.output_tokens - 1
            heappush(running, (last, self._started, request))
        tokens = 0
        has_room = len(running) < _BATCH_MAX
        while waiting and waiting[0].arrived <= now and tokens < _CHUNK_TOKENS and has_room:
            taken = min(waiting[0].prompt_left, _CHUNK_TOKENS - tokens)
            tokens += taken
            waiting[0].prompt_left -= taken
            if not waiting[0].prompt_left:
                self._prefilled.append(waiting.popleft())
        if tokens or running:  # reading the weights overlaps with prefill
            self.prompt_tokens_total += tokens
            self.generated_tokens_total += len(running)
            prefill = tokens * _PREFILL_SECONDS_PER_TOKEN
            reading = max(0, _ITERATION_SECONDS - prefill)
            self._left = [prefill, reading + _DECODE_SECONDS_PER_REQUEST * len(running)]

    def _end(self, now: float) -> None:
        self._left, self._iterations = [], self._iterations + 1
        while self._running and self._running[0][0] <= self._iterations:
            _, _, finished = heappop(self._running)
            finished.done = now
        while self._prefilled:
            request = self._prefilled.pop(0)
            request.first_token = now
            decoder = min(self._decoders or (self,), key=lambda replica: replica.requests)
            decoder._handed.append(request)

    def step(self, now: float, limit_watts: float) -> Phases:
        """Advance one step under the node's lowest limit."""
        speeds = (
            _speed(LLM_INFERENCE, limit_watts / _PREFILL_WATTS),
            _speed(_DECODE_CURVE, limit_watts / _DECODE_WATTS),
        )
        spent = [0.0, 0.0]
        end = now + STEP_SECONDS
        while now < end - 1e-9:
            if not self._left:
                self._begin(now)
            if not self._left:
                arrivals = (request.arrived for request in self.waiting)
                now = min([end, *arrivals, *(request.first_token for request in self._handed)])
                continue
            for phase, speed in enumerate(speeds):
                seconds = max(0.0, min(end - now, self._left[phase] / speed))
                self._left[phase] -= seconds * speed
                spent[phase] += seconds
                now += seconds
            if sum(self._left) < 1e-9:
                self._end(now)
        idle_seconds = STEP_SECONDS - sum(spent)
        return (spent[0], _PREFILL_WATTS), (spent[1], _DECODE_WATTS), (idle_seconds, IDLE_WATTS)


class Training:
    """Plays one node's demand (watts per GPU, by step) more slowly under a cap."""

    def __init__(self, demand: Sequence[float]) -> None:
        self._demand = demand
        self._position = 0.0
        self.work = 0.0
        scored = demand[round(WARM_UP_SECONDS / STEP_SECONDS) : STEPS]
        self.uncapped_work = sum(max(0, watts - _TRAINING_IDLE_WATTS) for watts in scored)

    def step(self, now: float, limit_watts: float) -> Phases:
        """Advance one step under the node's lowest limit."""
        watts = max(1.0, self._demand[int(self._position) % len(self._demand)])
        pace = _speed(LLM_TRAINING, limit_watts / watts)
        self._position += pace
        self.work += pace * max(0, watts - _TRAINING_IDLE_WATTS) * (now >= WARM_UP_SECONDS)
        return ((STEP_SECONDS, watts),)


def _prompt_tokens_waiting(replica: Replica) -> int:
    return sum(request.prompt_left for request in replica.waiting)


class Plant:
    """The rack. Each service has its requests, and the replicas that share them."""

    def __init__(
        self,
        nodes: Sequence[Replica | Training],
        services: Sequence[tuple[Sequence[Request], Sequence[Replica]]],
    ) -> None:
        self.nodes = nodes
        self._services = services
        self.clocks = DEFAULT_CLOCKS
        """Names the curves of the SM clock that agents read. They do not affect the speed."""
        self.phases: list[Phases] = [((STEP_SECONDS, IDLE_WATTS),)] * len(nodes)
        """What each node did in the last step."""
        self.gpu_watts: list[float] = []
        """The draw of all GPUs, by step."""
        self._pending = [deque(requests) for requests, _ in services]

    def step(self, limits: Sequence[float]) -> None:
        """Advance one step under these limits, node by node."""
        now = len(self.gpu_watts) * STEP_SECONDS
        for pending, (_, replicas) in zip(self._pending, self._services, strict=True):
            while pending and pending[0].arrived < now + STEP_SECONDS:
                min(replicas, key=_prompt_tokens_waiting).waiting.append(pending.popleft())
        draws: list[float] = []
        for index, node in enumerate(self.nodes):
            own = limits[index * GPUS : (index + 1) * GPUS]
            phases = self.phases[index] = node.step(now, min(own))
            by_limit = {limit: load_of(phases, limit)[0] for limit in set(own)}
            draws += (by_limit[limit] for limit in own)
        self.gpu_watts.append(sum(draws))

    def play(self, rows: Iterable[Sequence[float]]) -> Plant:
        """Advance one step for each row of limits."""
        for limits in rows:
            self.step(limits)
        return self

    def latencies(self) -> list[list[tuple[float, float]]]:
        """Return (TTFT, TPOT) of each service's requests. An unfinished one finishes now."""
        now = len(self.gpu_watts) * STEP_SECONDS
        left = dict[Request, int]()
        for node in self.nodes:
            left |= node.tokens_left if isinstance(node, Replica) else {}

        def latency(request: Request) -> tuple[float, float]:
            missing_tokens = 0 if request.done else left.get(request, request.output_tokens)
            decoded_tokens = request.output_tokens - 1 - missing_tokens
            first_token = request.first_token or now
            decode_seconds = (request.done or now) - first_token
            return first_token - request.arrived, decode_seconds / max(1, decoded_tokens)

        return [
            [latency(request) for request in requests if request.arrived >= WARM_UP_SECONDS]
            for requests, _ in self._services
        ]

    @property
    def training_percent(self) -> float | None:
        """Training speed relative to no caps; None without training."""
        jobs = [node for node in self.nodes if isinstance(node, Training)]
        uncapped = sum(job.uncapped_work for job in jobs)
        return round(100 * sum(job.work for job in jobs) / uncapped, 2) if uncapped else None


def summarize(latencies: Sequence[tuple[float, float]]) -> dict[str, float]:
    """Return the requests within both objectives, and percentiles in seconds."""
    good = sum(ttft <= _SLO_TTFT_SECONDS and tpot <= _SLO_TPOT_SECONDS for ttft, tpot in latencies)
    result = {"requests": len(latencies), "goodput_percent": round(100 * good / len(latencies), 2)}
    for name, values in zip(("ttft", "tpot"), zip(*latencies, strict=True), strict=True):
        for percent in (50, 99):
            value = sorted(values)[len(values) * percent // 100]
            result[f"{name}_p{percent}_seconds"] = round(value, 3)
    return result
