"""Readings from inference server metrics endpoints."""

from urllib.parse import urlsplit

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenCount:
    """One token counter of one model."""

    model: str
    """The model's name as the server labels it; empty when it does not."""
    kind: str
    """``prompt`` (read), ``generation`` (written) or ``unknown`` (one number for both)."""
    tokens_total: float
    is_duplicate: bool = False
    """A front end relayed these tokens, and this node counts tokens at its engines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LatencyTotal:
    """The sum and the count of a server's latency observations since it started."""

    seconds: float
    count: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AppReading:
    """One scrape of one `app_metrics_url`."""

    endpoint: str
    """The URL without credentials and query."""
    engine: str
    """The dialect, such as ``vllm``, ``dynamo`` or ``generic``."""
    is_frontend: bool = False
    """A router or gateway: it relays tokens that engines compute."""
    tokens: tuple[TokenCount, ...] = ()
    requests_running: float | None = None
    requests_waiting: float | None = None
    progress_total: float | None = None
    """Units of work done, such as training steps or samples."""
    of: str = ""
    """Owning workload from the URL fragment: a systemd unit, Slurm job ID or pod UID."""
    absent: tuple[Absence, ...] = ()
    first_token_latency: LatencyTotal | None = None
    token_latency: LatencyTotal | None = None
    """Between later tokens."""

    @property
    def is_engine(self) -> bool:
        """Whether this server computes responses. A training job may count tokens too."""
        generates = any(count.kind == "generation" for count in self.tokens)
        return not self.is_frontend and (self.engine != "generic" or generates)


def display_url(url: str) -> str:
    """Return a URL for display, without credentials, query or fragment."""
    try:
        parts = urlsplit(url.strip())
        host = parts.hostname or ""
        port = "" if parts.port is None else f":{parts.port}"
    except ValueError:
        host = ""
        port = ""
    if not host:
        # Any part of an unparsable URL may be a password.
        return "malformed-url"
    if ":" in host:
        host = f"[{host}]"
    return f"{parts.scheme}://{host}{port}{parts.path}"


def owner_from_url(url: str) -> str:
    """Return the workload named by the URL fragment (``/metrics#vllm.service``), or empty."""
    try:
        return urlsplit(url.strip()).fragment
    except ValueError:
        return ""
