"""What an application endpoint (an inference server) says of its own work."""

from urllib.parse import urlsplit

from cluster.base.structs import dataclass
from esnode.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenCount:
    """One token counter of one model."""

    model: str
    """The model's name as the server labels it; empty when it does not."""
    kind: str
    """``prompt`` (read), ``generation`` (written) or ``unknown`` (one number for both)."""
    tokens_total: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AppReading:
    """One scrape of one `app_metrics_url`."""

    endpoint: str
    """The URL without credentials and query."""
    engine: str
    """``vllm``, ``sglang``, ``tgi``, ``triton``, ``llamacpp`` or ``generic``."""
    tokens: tuple[TokenCount, ...] = ()
    requests_running: float | None = None
    requests_waiting: float | None = None
    of: str = ""
    """Whose work it tells of, where its URL says so: a unit, a Slurm job's number, a pod's uid."""
    absent: tuple[Absence, ...] = ()


def word_endpoint(url: str) -> str:
    """Give what may be shown of a URL: no user, no password, no query, no fragment."""
    try:
        parts = urlsplit(url.strip())
        host = parts.hostname or ""
        port = "" if parts.port is None else f":{parts.port}"
    except ValueError:
        host = port = ""
    if not host:
        # Whatever stands before an @ may be a password, wherever the parser has put it.
        return "malformed-url"
    if ":" in host:
        host = f"[{host}]"
    return f"{parts.scheme}://{host}{port}{parts.path}"


def owner_word(url: str) -> str:
    """Whose work an endpoint tells of, by what stands after a ``#`` in its URL; else empty.

    As its keeper calls it: ``http://127.0.0.1:8000/metrics#vllm.service``.
    """
    try:
        return urlsplit(url.strip()).fragment
    except ValueError:
        return ""
