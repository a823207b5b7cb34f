"""Load a `Config` and record the origin of each value.

Precedence, highest first: flags, environment, `esnode.toml`, defaults. Errors are collected and
reported together, one per line.
"""

import datetime
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import field
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from cluster.base import system
from cluster.base.structs import dataclass, replace
from esnode.base.inputs.documents import BadSyntax, parse_toml
from esnode.base.inputs.errors import ERRORS_MAX, BadDocument, BadValue, first_errors, shortened
from esnode.base.inputs.files import read_file
from esnode.base.inputs.scalars import WrittenFloat
from esnode.config.keys import KEYS, TABLES, Config
from esnode.config.scheduler_keys import foreign_job_classes
from esnode.config.schema import Key, Parser
from esnode.config.values import without_credentials

FILE_NAME = "esnode.toml"
SYSTEM_FILE = Path("/etc/esnode/esnode.toml")
AGENT_DIR_VARIABLE = "ESNODE_JOB_AGENT_DIR"
"""Tells a job the state directory of the agent that runs it."""
SYSTEM_STATE_DIR = Path("/var/lib/esnode")
_LASTING_STATE = {
    "identity": "a cluster identity",
    "jobs/journal.log": "jobs",
    "policy/profiles.json": "policies",
}
"""Paths in a state directory that only a user's request creates."""
CLIENT_VARIABLES = frozenset(
    {
        "ESNODE_CONFIG",
        "ESNODE_AGENT",
        "ESNODE_NO_COLOR",
        "ESNODE_GPUS_IGNORE_FAULTS",
        "ESNODE_PRIVATE_JOB_DEFAULTS",
    }
)
"""``ESNODE_*`` variables that are not configuration keys."""

# Matched against NAME=VALUE, such as ESNODE_SERVICE_HOST=10.0.0.1, ESNODE_PORT=tcp://10.0.0.1:9100
# and ESNODE_PORT_9100_TCP_PROTO=tcp.
_SERVICE_LINK = re.compile(
    r"ESNODE_(\w+_)?(SERVICE_(HOST|PORT(_\w+)?)=.*"
    r"|PORT(_\d+_(TCP|UDP|SCTP))?=\w+://.*|PORT_\d+_(TCP|UDP|SCTP)_(PROTO|PORT|ADDR)=.*)"
)
"""Variables that Kubernetes injects for a Service named ``esnode`` or ``esnode-...``. Source:
Kubernetes documentation, "Service", environment variables (enableServiceLinks).
"""

_TYPO_SIMILARITY = 0.8
"""An unknown variable this similar to a setting is an error; others only cause a warning."""


class ConfigError(Exception):
    """The configuration is invalid; `problems` has one message per error."""

    def __init__(self, problems: Sequence[str], rest: LoadedConfig | None = None) -> None:
        super().__init__("; ".join(problems))
        self.problems = tuple(problems)
        self.rest = rest
        """The valid settings, for clients that only need to locate a running agent. None if a flag
        or environment variable is invalid.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The source of a configuration value."""

    source: str
    """``flag``, ``environment``, ``file``, ``cluster`` or ``default``."""
    where: str
    """The flag, the variable, or the file's path; empty for a default."""
    via: str = ""
    """The key that the value was inherited from, such as ``control_mode``; else empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedConfig:
    """A configuration, the origin of each value, and the file that was read."""

    config: Config
    origins: Mapping[str, Origin]
    file: Path | None
    warnings: tuple[str, ...] = ()
    """One line for each ``ESNODE_*`` variable that was ignored."""
    written: Mapping[str, object] = field(default_factory=dict, repr=False)
    """The unparsed values that are set, as JSON types. As `flags`, they give the same settings."""
    problems: tuple[str, ...] = ()
    """The mistakes because of which these settings stand in for the configured ones."""
    cluster_rates: Mapping[str, float | str] = field(default_factory=dict)
    """What the cluster sets, whether or not it applies here. See `with_cluster_rates`."""

    def dormant_keys_in_use(self) -> tuple[str, ...]:
        """Return the keys that are set but have no effect."""
        return tuple(
            name
            for name, origin in self.origins.items()
            if KEYS[name].is_dormant and origin.source != "default"
        )


_DEFAULT = Origin(source="default", where="")


def current_directory() -> Path:
    """Return the directory to search for a file. A deleted one has no path, and holds no file."""
    try:
        return Path.cwd()
    except FileNotFoundError:
        return Path(os.curdir)


def find_file(flag: str | None, environment: Mapping[str, str], directory: Path) -> Path | None:
    """Find the file: `--config`, `ESNODE_CONFIG`, the working directory, /etc, then the user's.

    A file in the working or the home directory counts only if the caller or root owns it.

    Raises:
        ConfigError: an explicitly named file is missing or not a regular file.
    """
    for name, setting in ((flag, "--config"), (environment.get("ESNODE_CONFIG"), "ESNODE_CONFIG")):
        if name:
            path = Path(os.path.expanduser(name))
            if os.path.exists(path) and not os.path.isfile(path):
                raise ConfigError([f"{setting}: {path} is not a regular file"])
            if not os.path.isfile(path):
                raise ConfigError([f"{setting}: no file {path}; create it or name another"])
            return path
    for candidate in (directory / FILE_NAME, SYSTEM_FILE, user_file(environment)):
        # Unlike Path.is_file, os.path.isfile returns False on EACCES.
        if candidate and os.path.isfile(candidate) and _is_trusted(candidate):
            return candidate
    return None


def distrusted_file(directory: Path) -> Path | None:
    """Return the working directory's file, if `find_file` passes over it because of its owner."""
    file = directory / FILE_NAME
    return file if os.path.isfile(file) and not _is_trusted(file) else None


def _is_trusted(file: Path) -> bool:
    """Whether a file that nobody has named may configure this process.

    Settings name programs and sockets, so another user's file would act with the caller's rights.
    The owner of a link chooses its target, and so counts too.
    """
    if file == SYSTEM_FILE or system.IS_WINDOWS:
        return True
    return {file.lstat().st_uid, file.stat().st_uid} <= {system.user_id(), 0}


def user_file(environment: Mapping[str, str]) -> Path | None:
    """Return the path of the user's own file, beside the operator keys; None without a home."""
    home = environment.get("HOME") or environment.get("USERPROFILE", "~")
    for folder in (environment.get("XDG_CONFIG_HOME", ""), f"{home}/.config"):
        if os.path.isabs(folder):
            return Path(folder) / "esnode" / FILE_NAME
    return None


def load(
    *,
    flags: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None,
) -> LoadedConfig:
    """Merge all sources. `flags` maps TOML key names to unparsed values.

    Raises:
        ConfigError: lists all errors, in the order file, environment, flags.
    """
    loaded, are_overrides_valid = _merge(flags, environment, file)
    if loaded.problems:
        raise ConfigError(loaded.problems, loaded if are_overrides_valid else None)
    return loaded


def load_valid_part(
    *, flags: Mapping[str, str], environment: Mapping[str, str], file: Path | None
) -> LoadedConfig:
    """Like `load`, but leave each invalid setting at its default."""
    return _merge(flags, environment, file)[0]


def _merge(
    flags: Mapping[str, object], environment: Mapping[str, str], file: Path | None
) -> tuple[LoadedConfig, bool]:
    """Return the valid settings with the problems, and whether flags and variables are valid."""
    parsed: dict[str, Any] = {}
    chosen: dict[str, tuple[Parser, object]] = {}
    origins: dict[str, Origin] = dict.fromkeys(KEYS, _DEFAULT)
    file_errors: list[str] = []
    errors: dict[str, list[str]] = {"file": file_errors, "environment": [], "flag": []}
    for name, parse, raw, origin, label in _candidates(flags, environment, file, file_errors):
        try:
            value = parse(raw)
            if isinstance(value, str) and KEYS[name].metavar.startswith("PATH"):
                value = _expand_home(value, environment)
            parsed[KEYS[name].attribute] = value
        except BadValue as error:
            errors[origin.source].append(f"{label}: {_display_value(KEYS[name], raw)} {error}")
        else:
            origins[name] = origin
            chosen[name] = parse, _as_json_value(raw)
    typos, warnings = _unknown_variables(environment)
    override_errors = [*errors["environment"], *typos, *errors["flag"]]
    problems = [*file_errors, *override_errors, *_apply_legacy_modes(parsed, origins)]
    _apply_control_mode(parsed, origins)
    # An older name of a setting can have a parser of its own, as for another unit.
    spellings = {setting: name for name, setting in reversed(_file_names().items())}
    loaded = LoadedConfig(
        config=Config(**parsed),
        origins=origins,
        file=file,
        warnings=tuple(warnings),
        written={spellings[name, parse]: raw for name, (parse, raw) in chosen.items()},
    )
    # Settings are checked against each other only if each is valid by itself.
    problems = problems or _cross_key_errors(loaded.config) + _meter_errors(loaded)
    return replace(loaded, problems=tuple(first_errors(problems))), not override_errors


def _as_json_value(value: object) -> object:
    """Return a document's value with each decimal, date and time replaced by its text.

    JSON has no dates or infinities, and a plain float would lose its spelling.
    """
    match value:
        case dict():
            return {key: _as_json_value(item) for key, item in value.items()}
        case list():
            return list(map(_as_json_value, value))
        case WrittenFloat() | datetime.date() | datetime.time():
            return str(value)
        case _:
            return value


def _expand_home(path: str, environment: Mapping[str, str]) -> str:
    """Expand a leading ``~``, ``~user`` or ``$HOME``; no shell does so for a file or a unit."""
    first, slash, rest = path.partition("/")
    if first in ("~", "$HOME", "${HOME}"):
        first = environment.get("HOME") or "~"
    first = os.path.expanduser(first)
    if first.startswith(("~", "$")):
        raise BadValue("starts with an unknown user or a variable; write the full path")
    return first + slash + rest


LEGACY_MODE_KEYS = (
    ("control_thermal", "orchestrator.enable_thermal_management"),
    ("control_preemption", "orchestrator.enable_flash_preemption"),
)
"""(mode key, legacy boolean key); a legacy value of true means enforce."""


def _apply_legacy_modes(parsed: dict[str, Any], origins: dict[str, Origin]) -> Iterator[str]:
    """Set controller modes from legacy keys; yield an error for each conflict."""
    for name, legacy_name in LEGACY_MODE_KEYS:
        if not parsed.get(KEYS[legacy_name].attribute):
            continue
        if parsed.get(name, "enforce") != "enforce":
            yield (
                f"{name}: is {parsed[name]}, but {legacy_name} = true means enforce; "
                "remove one of them"
            )
            continue
        parsed[name] = "enforce"
        if origins[name].source == "default":
            origins[name] = _inherited(origins, legacy_name)


CONTROLLER_MODES = (
    "control_thermal",
    "control_preemption",
    "control_sharing",
    "control_migration",
    "control_scheduler",
    "enforcement_mode",
    "power_control",
)
"""The keys whose default is `control_mode`."""


def _apply_control_mode(parsed: dict[str, Any], origins: dict[str, Origin]) -> None:
    for name in CONTROLLER_MODES:
        if "control_mode" in parsed and name not in parsed:
            parsed[name] = parsed["control_mode"]
            origins[name] = _inherited(origins, "control_mode")


def _inherited(origins: Mapping[str, Origin], name: str) -> Origin:
    return Origin(source=origins[name].source, where=origins[name].where, via=name)


class _Candidate(NamedTuple):
    """An unparsed value of a setting, from one source."""

    name: str
    parse: Parser
    raw: object
    origin: Origin
    label: str
    """Says in an error message where the value was written."""


def _candidates(
    flags: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None,
    problems: list[str],
) -> Iterator[_Candidate]:
    """Yield the values of all sources, lowest precedence first.

    Errors in the file are appended to `problems`.
    """
    if file is not None:
        origin = Origin(source="file", where=str(file))
        try:
            text = read_file(file, streams=False)
            lines = _key_lines(text)
            for written_name, name, parse, raw in _file_entries(
                parse_toml(text), lines, file, problems
            ):
                label = f"{file}{lines.get(written_name, '')}: {written_name}"
                yield _Candidate(name, parse, raw, origin, label)
        except BadSyntax as error:
            problems.append(f"{file}:{error.line}: {error.reason}")
        except BadDocument as error:
            prefix = "cannot be read: " if isinstance(error.__cause__, OSError) else ""
            problems.append(f"{file}: {prefix}{error}")
    yield from _environment_entries(environment)
    known = _file_names()
    for written_name, raw in flags.items():
        name, parse = known[written_name]
        flag = "--" + written_name.replace(".", "-").replace("_", "-")
        yield _Candidate(name, parse, raw, Origin(source="flag", where=flag), flag)


_UNSET_IF_EMPTY = ("gpu_visible_devices", "mig_config_devices")
"""Optional strings of esnode-core, which a templated file can leave empty."""


def _file_entries(
    document: Mapping[str, object], lines: Mapping[str, str], file: Path, problems: list[str]
) -> Iterator[tuple[str, str, Parser, object]]:
    """Yield each setting's written name, standard name, parser and value.

    Errors are appended to `problems`. `lines` maps a name to the text that gives its line number in
    an error.
    """
    # Turn the keys of the known tables into dotted names.
    flat: list[tuple[str, object]] = []
    for name, value in document.items():
        if name not in TABLES:
            flat.append((name, value))
        elif isinstance(value, dict):
            flat += [(f"{name}.{inner}", inner_value) for inner, inner_value in value.items()]
        else:
            line = lines.get(name, "")
            problems.append(f"{file}{line}: {name}: is not a table; write [{name}]")

    accepted_names = _file_names()
    written_as: dict[str, str] = {}
    for written, value in flat:
        if written not in accepted_names:
            if len(problems) > ERRORS_MAX:
                continue
            line = lines.get(written, "")
            problem = unknown_key(written, accepted_names)
            if isinstance(value, dict) and not line:
                line = lines.get(f"[{written}]", "")
                problem = (
                    f"there is no section [{shortened(written)}]; write its keys above all [...]"
                )
            problems.append(f"{file}{line}: {problem}")
            continue
        name, parse = accepted_names[written]
        if name in written_as:
            problems.append(
                f"{file}: {written} and {written_as[name]} are the same setting; keep one of them"
            )
            continue
        written_as[name] = written
        if value == "" and name in _UNSET_IF_EMPTY:
            continue
        yield written, name, parse, value


def _file_names() -> dict[str, tuple[str, Parser]]:
    """Map every name that a file may use to the setting's standard name and its parser."""
    names: dict[str, tuple[str, Parser]] = {}
    for key in KEYS.values():
        names[key.name] = (key.name, key.parse)
        names.update({alias: (key.name, parse) for alias, parse in key.file_aliases})
    return names


def unknown_key(name: str, known: Collection[str]) -> str:
    """Return the error message for an unknown key, suggesting the closest match."""
    name = shortened(name)
    import difflib

    near = difflib.get_close_matches(name, known, n=1, cutoff=0.6)
    hint = f"did you mean {near[0]}?" if near else "`esnode config show` lists the keys"
    return f"unknown key {name!r}; {hint}"


@cache
def _environment_names() -> Mapping[str, tuple[Key, Parser]]:
    known: dict[str, tuple[Key, Parser]] = {}
    for key in KEYS.values():
        alias_parsers = dict(key.file_aliases)
        # Aliases first: our own name wins when both are set.
        for alias in key.environment_aliases:
            file_alias = alias.removeprefix("ESNODE_").lower()
            known[alias] = (key, alias_parsers.get(file_alias, key.parse))
        known[key.environment] = (key, key.parse)
    return known


def _environment_entries(
    environment: Mapping[str, str],
) -> Iterator[_Candidate]:
    for variable, (key, parse) in _environment_names().items():
        raw = environment.get(variable)
        if raw is not None and raw.strip():
            origin = Origin(source="environment", where=variable)
            yield _Candidate(key.name, parse, raw, origin, variable)


def _unknown_variables(environment: Mapping[str, str]) -> tuple[list[str], list[str]]:
    """Return errors for mistyped settings, and warnings for other ``ESNODE_*`` variables."""
    known = _environment_names()
    # Compared without the common prefix, which would make all names similar.
    setting_names = [name.removeprefix("ESNODE_") for name in known if name.startswith("ESNODE_")]
    errors = []
    warnings = []
    for variable, value in sorted(environment.items()):
        if variable in known or not _may_mean_a_key(variable, value):
            continue
        import difflib

        name = variable.removeprefix("ESNODE_").upper()
        near = difflib.get_close_matches(name, setting_names, n=1)
        hint = f"; did you mean ESNODE_{near[0]}?" if near else ""
        if difflib.get_close_matches(name, near, cutoff=_TYPO_SIMILARITY):
            errors.append(f"{variable}: no such setting{hint}")
        else:
            warnings.append(f"{variable} is not a setting and is ignored{hint}")
    return errors, warnings


def _may_mean_a_key(variable: str, value: str) -> bool:
    """Whether the environment variable could be intended as a setting."""
    return (
        variable.startswith("ESNODE_")
        and not variable.startswith("ESNODE_JOB_")
        and variable not in CLIENT_VARIABLES
        and not _SERVICE_LINK.fullmatch(f"{variable}={value}")
    )


def _key_lines(text: str) -> dict[str, str]:
    """Map each dotted key, and each ``[section]``, to its ``:LINE`` for error messages."""
    lines: dict[str, str] = {}
    section = ""
    # Group 1 is the name in `[section]` or `[[table]]`; group 2 is the key in `key =`.
    statement = re.compile(r'\s*(?:\[\[?([^\[\]]{1,100})\]|"?([\w.-]+)"?\s*=)')
    for number, line in enumerate(text.split("\n"), start=1):
        match = statement.match(line)
        if match and match[1]:
            section = f"{match[1].strip()}."
            lines.setdefault(f"[{section.partition('.')[0]}]", f":{number}")
        elif match:
            lines.setdefault(section + match[2], f":{number}")
    return lines


def _display_value(key: Key, raw: object) -> str:
    """Format an invalid value for an error message, truncated and with secrets masked."""
    if key.is_secret:
        return "the value"
    text = without_credentials(repr(raw) if isinstance(raw, str) else str(raw))
    return shortened(text)


def _cross_key_errors(config: Config) -> list[str]:
    problems = []
    if (config.tls_certificate_path is None) != (config.tls_key_path is None):
        missing = "tls_key_path" if config.tls_key_path is None else "tls_certificate_path"
        problems.append(f"{missing}: is not set; HTTPS needs a certificate and its key")
    problems += foreign_job_classes(config)
    problems += _sensor_problems(config.simulated_sensors)
    return problems + _hardware_problems(config.hardware)


def _meter_errors(loaded: LoadedConfig) -> list[str]:
    if not loaded.config.drivers:
        return []
    from esnode.config.meters import parse_meters

    _, invalid = parse_meters(loaded.config.drivers)
    return [f"{loaded.file}: {table}" for table in invalid if table.is_fatal]


def _sensor_problems(text: str) -> list[str]:
    if text == "ideal":
        return []
    from esnode.drivers.simulated.sensors import parse_sensors

    try:
        if parse_sensors(text).fans_seconds:
            raise BadValue("sets fans, which only `python -m simulations` models; remove it")
    except BadValue as error:
        return [f"simulated_sensors: {shortened(text)!r} {error}"]
    return []


def _hardware_problems(hardware: str) -> list[str]:
    """Validate `hardware`. The simulated parts catalog is imported lazily."""
    kind, _, spec = hardware.partition(":")
    if hardware == "auto":
        return []
    if kind != "simulated":
        return [f"hardware: {hardware!r} is not auto or simulated:SPEC, e.g. simulated:h100x8"]
    from esnode.drivers.simulated.parts import UnknownSpec, parse_spec

    try:
        parse_spec(spec)
    except UnknownSpec as unknown:
        return [f"hardware: {unknown}"]
    return []


def state_directory(config: Config, environment: Mapping[str, str]) -> Path:
    """Return the state directory, which may not exist yet.

    The path is absolute because jobs use it from other working directories.
    """
    if config.state_dir is not None:
        return Path(config.state_dir).absolute()
    if system.user_id() == 0:
        return SYSTEM_STATE_DIR
    home = environment.get("HOME") or "~"
    state_home = environment.get("XDG_STATE_HOME") or f"{home}/.local/state"
    return Path(state_home).expanduser() / "esnode"


def agent_folder(loaded: LoadedConfig, environment: Mapping[str, str] = os.environ) -> Path:
    """Return the local agent's state directory.

    That is the system service's, unless the user has an agent that runs or has state to return to.
    Inside a job, it is that of the job's agent if no other agent is configured or found.
    """
    folder = _usual_agent_folder(loaded, environment)
    of_job = environment.get(AGENT_DIR_VARIABLE)
    if of_job and loaded.config.state_dir is None and not os.path.exists(folder / "agent.sock"):
        return Path(of_job)
    return folder


def _usual_agent_folder(loaded: LoadedConfig, environment: Mapping[str, str]) -> Path:
    own_folder = state_directory(loaded.config, environment)
    if not _is_system_agent_alternative(loaded, own_folder):
        return own_folder
    if not os.path.exists(own_folder):  # also if this user may not enter $HOME
        return SYSTEM_STATE_DIR
    from esnode.base.state_dir import has_agent

    is_in_use = _lasting_state(own_folder) or has_agent(own_folder)
    return own_folder if is_in_use else SYSTEM_STATE_DIR


def _is_system_agent_alternative(loaded: LoadedConfig, own_folder: Path) -> bool:
    """Whether the system service is an alternative to the user's default state directory."""
    if loaded.config.state_dir is not None or own_folder == SYSTEM_STATE_DIR:
        return False
    return os.path.exists(SYSTEM_STATE_DIR / "agent.sock")


def _lasting_state(folder: Path) -> str:
    """Name the state that a command could be meant for, while its agent is stopped; else ""."""
    for path, description in _LASTING_STATE.items():
        if os.path.exists(folder / path):
            return description
    return ""


def system_agent_hint(loaded: LoadedConfig, folder: Path) -> str:
    """Explain why `agent_folder` chose `folder` over the system service's, if state decided."""
    if not _is_system_agent_alternative(loaded, folder) or not (state := _lasting_state(folder)):
        return ""
    return (
        f"The system agent was not asked, because your own agent has {state}. To use the system "
        f"agent, pass `--state-dir {SYSTEM_STATE_DIR}` or set ESNODE_STATE_DIR"
    )


def selected_socket(loaded: LoadedConfig) -> str | None:
    """Return the `socket` setting, unless a source of higher precedence sets `state_dir`."""
    rank = ("default", "file", "environment", "flag").index
    is_overridden = rank(loaded.origins["state_dir"].source) > rank(loaded.origins["socket"].source)
    return None if is_overridden else loaded.config.socket


def simulated_hardware_file(config: Config, environment: Mapping[str, str]) -> Path:
    """Return the path of the simulated hardware's state file."""
    if config.simulated_hardware_path is not None:
        return Path(config.simulated_hardware_path)
    return state_directory(config, environment) / "simulated-hardware.json"
