"""Released functions for workloads that the agent no longer uses."""

from pathlib import Path

from esnode.inputs.documents import decode_text, parse_yaml
from esnode.inputs.errors import BadDocument
from esnode.workloads._model.plain_yaml import BadYaml
from esnode.workloads._process.processes import PROC, TaggedProcess, scan_tagged
from esnode.workloads.supervisor.processes import EnvironmentReader


def read_yaml(text: str | bytes) -> object:
    """Parse YAML or JSON. Raises `BadYaml`."""
    try:
        return parse_yaml(decode_text(text))
    except BadDocument as error:
        raise BadYaml(str(error)) from None


def find_tagged(proc: Path = PROC) -> tuple[TaggedProcess, ...]:
    """Return the readable processes tagged with a job id; see `scan_tagged`."""
    return scan_tagged(EnvironmentReader(), proc).named
