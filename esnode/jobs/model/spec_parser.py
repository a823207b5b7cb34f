"""Converts between YAML or JSON and `JobSpec`, reporting all errors with their field paths."""

import difflib
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from cluster.base.ids import parse_node_name, parse_rack
from cluster.base.structs import replace
from esnode.base.inputs.documents import decode_text, parse_yaml
from esnode.base.inputs.errors import ERRORS_MAX, BadDocument, BadValue, first_errors, shortened
from esnode.base.inputs.limits import check_size
from esnode.base.inputs.names import parse_name
from esnode.config.values import format_duration
from esnode.jobs.model.container_command import (
    ContainerCommand,
    container_command,
    hides_container,
)
from esnode.jobs.model.field_variables import FIELD_VARIABLES
from esnode.jobs.model.gpu_options import uncorrectable_choice
from esnode.jobs.model.spec import ENGINES, KEYS, SINGLE_NODE_ONLY, JobSpec, SpecKey
from esnode.model.documents.job_spec import SpecDocument

TEXT_BYTES_MAX = 128 * 1024
_VERBATIM = (
    "name",
    "command",
    "environment",
    "workdir",
    "devices.gpu_model",
    "checkpoint.ready",
    "checkpoint.path",
    "checkpoint.resume_args",
    "placement.nodes",
    "placement.racks",
    "logs.copy",
    "after",
    "after_any",
    "time_limit",
)
"""Fields that are text even if they look like a number or a boolean in YAML."""
_METRICS_FLAGS = {"sglang": "--enable-metrics", "llama.cpp": "--metrics"}
_PLAUSIBLE_MEMORY_BYTES = 4 * 1024**2
"""A smaller memory request is probably a number of megabytes or gigabytes without its unit."""
_FOREIGN_FIELDS = {
    **dict.fromkeys(("gpu", "gpus", "ngpus", "num_gpus", "gpu_count", "gres"), "devices: {gpu: N}"),
    **dict.fromkeys(("env", "envs"), "environment: {NAME: VALUE}"),
    **dict.fromkeys(("cmd", "args", "run", "script"), "command: [PROGRAM, ARGUMENT...]"),
    **dict.fromkeys(("cwd", "chdir"), "workdir: PATH"),
    **dict.fromkeys(("checkpoint.dir", "checkpoint.directory"), "checkpoint: {path: PATH}"),
    **dict.fromkeys(("node", "nodelist"), "placement: {nodes: [NAME...]}"),
    **dict.fromkeys(("rack", "racks"), "placement: {racks: [NAME...]}"),
    **dict.fromkeys(("time", "timelimit", "walltime", "timeout"), "time_limit: DURATION"),
    **dict.fromkeys(("power_limit", "power-limit", "power_cap"), "power: {limit: WATTS}"),
    **dict.fromkeys(("mem", "ram"), "memory: SIZE"),
    **dict.fromkeys(("gpu_memory", "gpu_mem", "vram"), "devices: {gpu_memory: SIZE}"),
    **dict.fromkeys(("dependency", "dependencies", "depends_on", "afterok"), "after: [JOB...]"),
    "array": "esnode job submit --each FILE",
}
"""Field names known from other schedulers, and what to write instead."""
_UNSUPPORTED_FIELDS = ("nodes", "nnodes", "num_nodes", "ntasks")


class SpecRefused(Exception):
    """An invalid job spec; `lines` has one entry per error."""

    def __init__(self, lines: tuple[str, ...]) -> None:
        super().__init__("; ".join(lines))
        self.lines = lines


def read_spec(text: str | bytes) -> JobSpec:
    """Parse a spec from YAML or JSON text. Raises `SpecRefused`."""
    try:
        check_size(len(text), TEXT_BYTES_MAX)
        document = parse_yaml(decode_text(text), verbatim=_VERBATIM)
    except BadDocument as error:
        raise SpecRefused((str(error),)) from None
    return submitted_spec(document)


def submitted_spec(document: object) -> JobSpec:
    """Parse a new submission: `spec_of`, with its variables and placement names validated.

    Stored and migrated jobs use `spec_of` alone, because older agents accepted any name.
    """
    spec = spec_of(document)
    if refusals := first_errors(list(_refused_variables(spec))):
        raise SpecRefused(tuple(refusals))
    return replace(
        spec,
        nodes=_names("placement.nodes", spec.nodes, parse_node_name),
        racks=_names("placement.racks", spec.racks, parse_rack),
    )


def _refused_variables(spec: JobSpec) -> Iterator[str]:
    for name, _ in spec.environment:
        if path := FIELD_VARIABLES.get(name):
            yield f"environment: {name} is reserved; set the field `{path}` instead"


def _names(path: str, texts: tuple[str, ...], validate: Callable[[str], str]) -> tuple[str, ...]:
    try:
        return tuple(parse_name(name, validate) for text in texts for name in text.split(","))
    except BadValue as bad:
        raise SpecRefused((f"{path} {bad}",)) from None


def spec_of(document: object, *, keeps_unknown_fields: bool = False) -> JobSpec:
    """Parse a spec from a decoded document. Raises `SpecRefused`.

    `keeps_unknown_fields` is for the journal, which must open after a rollback.
    """
    if not isinstance(document, Mapping):
        raise SpecRefused(("is not a mapping; the smallest spec is `name:` and `command:`",))
    errors: list[str] = []
    values: dict[str, Any] = {}
    for path, value in _flatten(document, "", errors):
        if path in values:  # `devices.gpu: 1` beside `devices: {gpu: 2}`
            errors.append(f"{path}: duplicate key; keep one")
        values[path] = value

    # Parse each field, and collect the errors instead of stopping at the first.
    parsed: dict[str, Any] = {}
    unknown_fields = []
    for path, value in values.items():
        if len(errors) > ERRORS_MAX:
            break
        spec_key = KEYS.get(path)
        if spec_key is None and keeps_unknown_fields:
            unknown_fields.append((path, json.dumps(value)))
            continue
        if spec_key is None:
            errors.append(_unknown_line(path, value))
            continue
        try:
            parsed[spec_key.attribute] = spec_key.parse(value)
        except BadValue as bad:
            shown = "" if path == "environment" else f"{_shown(value)} "  # may contain secrets
            errors.append(f"{path}: {shown}{bad}")
    errors += [
        f"{key.path}: is missing; add `{key.path}: {key.metavar}`"
        for key in _required_keys()
        if key.path not in values
    ]
    if errors:
        raise SpecRefused(tuple(first_errors(errors)))

    # Only a spec whose fields are all valid is checked for contradictions between them.
    spec = JobSpec(**parsed, unknown_fields=tuple(unknown_fields))
    if contradictions := tuple(_contradictions(spec)):
        raise SpecRefused(contradictions)
    return spec


def document_of(spec: JobSpec) -> SpecDocument:
    """Serialize a spec, omitting default values."""
    values = {
        key.path: plain_value(key, value)
        for key in KEYS.values()
        if (value := getattr(spec, key.attribute)) != key.default
    }
    values |= {path: json.loads(text) for path, text in spec.unknown_fields}
    document: dict[str, Any] = {}
    for path, value in values.items():
        *parents, last = path.split(".")
        section = document
        for name in parents:
            section = section.setdefault(name, {})
        section[last] = value
    return cast("SpecDocument", document)  # a test compares the type with `KEYS`


def _may_have_gpus(container: ContainerCommand) -> bool:
    return container.requests_gpus or bool(container.values("--device", "--privileged"))


def spec_notes(spec: JobSpec) -> tuple[str, ...]:
    """Return warnings about valid but probably unintended settings."""
    notes = []
    if spec.is_preemptible and not spec.may_run_again:
        notes.append(
            "preemptible has no effect: the job would lose its work, so it is never preempted. "
            "Set checkpoint.class: app, or idempotent: true to let it start over."
        )
    if spec.restart_policy != "never" and not spec.may_run_again:
        notes.append(
            "restart.policy: a restart reruns the job from its beginning; set "
            "idempotent: true if that is safe"
        )
    metrics_flag = _METRICS_FLAGS.get(spec.engine or "")
    if metrics_flag and not any(metrics_flag in word for word in spec.command):
        notes.append(
            f"command: {spec.engine} serves metrics only with {metrics_flag}; without metrics, "
            "stopping the job waits for the whole engine.drain_timeout"
        )
    container = container_command(spec.command)
    if container and set(container.values("--restart")) - {"no"}:
        notes.append(
            "command: --restart is left out, because the engine could start a second copy; set "
            "restart.policy instead"
        )
    if container and spec.gpu_count and not _may_have_gpus(container):
        notes.append(
            "command: the job reserves GPUs, but the container asks for none; add `--gpus all` "
            "after `run`, unless the engine's default runtime provides them"
        )
    if not container and (problem := uncorrectable_choice(spec.command, spec.gpu_count)):
        notes.append(f"command: {problem}")
    if hides_container(spec.command):
        notes.append(
            "command: the job cannot stop a container that another program starts, so the "
            "container may outlive the job; submit `docker run ...` itself as the command"
        )
    if _lacks_dash_c(spec.command):
        notes.append(
            'command: a shell with one argument runs a file of that name; "-c" is missing?'
        )
    if spec.workdir is not None and not spec.workdir.startswith("/"):
        notes.append(f"workdir: {spec.workdir!r} is not an absolute path, so the job cannot start")
    for path, size in (
        ("memory", spec.memory_bytes),
        ("devices.gpu_memory", spec.gpu_memory_bytes),
    ):
        if 0 < size < _PLAUSIBLE_MEMORY_BYTES:
            notes.append(
                f"{path}: only {size:,} bytes; is a unit missing? "
                f"Write e.g. {size}{'GB' if size < 500 else 'MB'}"
            )
    return tuple(notes)


def _lacks_dash_c(command: tuple[str, ...]) -> bool:
    """Whether a shell's only argument looks like a command line rather than a script's path."""
    if command[0] not in ("bash", "sh") or len(command) != 2:
        return False
    words = command[1].split()
    return len(words) > 1 and "/" not in words[0] and not words[-1].endswith(".sh")


def plain_value(one: SpecKey, value: Any) -> Any:
    """Convert a field value to its YAML or JSON form."""
    if one.attribute == "environment":
        return dict(value)
    if one.attribute.endswith("_seconds"):
        return format_duration(value)
    return list(value) if isinstance(value, tuple) else value


def _flatten(
    document: Mapping[Any, Any], prefix: str, errors: list[str]
) -> Iterator[tuple[str, Any]]:
    groups = {path.partition(".")[0] for path in KEYS if "." in path}
    for name, value in document.items():
        path = f"{prefix}{name}"
        if not prefix and path in groups:
            if isinstance(value, Mapping):
                yield from _flatten(value, f"{path}.", errors)
            else:
                inside = [key.partition(".")[2] for key in KEYS if key.startswith(f"{path}.")]
                errors.append(f"{path}: {_shown(value)} is not a mapping of {', '.join(inside)}")
        else:
            yield path, value


def _required_keys() -> Iterator[SpecKey]:
    return (key for key in KEYS.values() if key.is_needed)


def _unknown_line(path: str, value: object) -> str:
    path = repr(shortened(path))[1:-1]
    is_names = isinstance(value, str | list) and not str(value).isdecimal()
    if path.lower() == "nodes" and is_names:
        return f"{path}: unknown field; use `placement: {{nodes: [NAME...]}}` to run on one of them"
    if path.lower() in _UNSUPPORTED_FIELDS:
        return f"{path}: not supported. {SINGLE_NODE_ONLY}"
    if instead := _FOREIGN_FIELDS.get(path.lower()):
        return f"{path}: unknown field; use `{instead}`"
    near = difflib.get_close_matches(path.lower(), KEYS, n=1, cutoff=0.5)
    hint = f"did you mean {near[0]}?" if near else "`esnode job lint --explain` shows all"
    return f"{path}: unknown field; {hint}"


def _contradictions(spec: JobSpec) -> Iterator[str]:
    if spec.adapter == "engine" and spec.engine_url is None:
        yield "engine.url: is needed by adapter: engine, for readiness checks"
    if spec.adapter == "engine" and spec.engine is None:
        yield f"engine.kind: is needed by adapter: engine; one of {', '.join(ENGINES)}"
    if spec.adapter != "engine" and (spec.engine or spec.engine_url):
        yield "engine: requires adapter: engine"
    if spec.is_replicated and spec.adapter != "engine":
        yield (
            "engine.replicated: requires adapter: engine; other jobs never run two copies at once"
        )
    if spec.is_replicated and spec.checkpoint != "none":
        yield (
            "engine.replicated: two copies would write conflicting checkpoints; remove checkpoint"
        )
    if spec.is_replicated and spec.at_most:
        yield "at_most: could keep a replicated server's replacement from starting; remove it"
    if spec.is_interactive and spec.retries:
        yield "retries: an interactive job cannot start again without its terminal"
    if spec.is_interactive and (spec.may_move or spec.restart_policy != "never"):
        yield (
            "interactive: the job cannot be restarted without its terminal; remove checkpoint, "
            "idempotent, preemptible, restart and engine"
        )
    if spec.is_instrumented and container_command(spec.command):
        yield "instrument: cannot reach into a container; run `esnode instrument` in the image"
    if spec.resume_arguments and spec.checkpoint != "app":
        yield "checkpoint.resume_args: requires checkpoint.class: app, or --checkpoint DIR"
    if spec.resume_arguments and _drops_added_arguments(spec):
        yield (
            "checkpoint.resume_args: the shell would not pass them on; write "
            """bash -c 'PROGRAM "$@"' bash"""
        )
    if spec.is_gpu_shared and spec.gpu_count != 1:
        yield f"devices.shared: a job can share only one GPU, but devices.gpu is {spec.gpu_count}"
    elif spec.is_gpu_shared and not spec.gpu_memory_bytes:
        yield "devices.shared: requires devices.gpu_memory, the most GPU memory that the job uses"
    if spec.gpu_count == 0 and (spec.gpu_memory_bytes or spec.gpu_models):
        yield "devices: gpu_memory and gpu_model require a GPU, but devices.gpu is 0"
    if (
        spec.minimum_watts is not None
        and spec.expected_watts is not None
        and spec.minimum_watts > spec.expected_watts
    ):
        yield f"power.minimum: is above power.expected ({spec.expected_watts} W)"
    if spec.power_limit_watts is not None and spec.gpu_count == 0:
        yield "power.limit: requires a GPU, but devices.gpu is 0"
    if spec.power_limit_watts is not None and (spec.minimum_watts or 0) > spec.power_limit_watts:
        yield f"power.minimum: is above power.limit ({spec.power_limit_watts} W)"
    if spec.power_reserve not in ("auto", "off") and spec.gpu_count == 0:
        yield "power.reserve: requires a GPU, but devices.gpu is 0"
    if spec.log_bytes_max < 4096:
        yield "logs.size: is below 4 KiB, the minimum"
    if spec.is_pinned and (spec.nodes or spec.racks):
        yield "placement.pinned: cannot be combined with placement.nodes or placement.racks"


def _shown(value: object) -> str:
    if isinstance(value, float):
        return shortened(str(value))
    try:
        text = repr(value) if isinstance(value, str) else json.dumps(value, default=str)
    except TypeError:  # JSON cannot encode date keys
        text = str(value)
    return shortened(text)


def _drops_added_arguments(spec: JobSpec) -> bool:
    # Imported late: its package loads much of the training hook, which few submissions need.
    from esnode.jobs.hook.esnode_hook.shell_command import drops_added_arguments

    return drops_added_arguments(spec.command)
