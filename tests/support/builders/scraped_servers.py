"""The parsed metrics of an inference server."""

from cluster.base.structs import replace
from esnode.telemetry.collectors.app import parse_exposition
from esnode.telemetry.collectors.app_dialects import read_samples

URL = "http://127.0.0.1:8000/metrics"


def scraped(text, url=URL, of=""):
    return replace(read_samples(url, parse_exposition(url, text.encode())), of=of)
