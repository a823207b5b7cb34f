"""`esnode config`, and the legacy `enable-metric-set` and `disable-metric-set`."""

import json
import os
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, NotRequired, TypedDict

import click

from cluster.base import system
from esnode.cli.shared.context import EXIT_USAGE, config_or_exit, fail, flags_given, socket_option
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.remote import require_local, require_local_option
from esnode.cli.shared.text import echo, fitted
from esnode.config.cluster_rates import RATE_KEYS
from esnode.config.keys import KEYS
from esnode.config.load import (
    FILE_NAME,
    SYSTEM_FILE,
    ConfigError,
    LoadedConfig,
    agent_folder,
    current_directory,
    distrusted_file,
    find_file,
    load,
    load_valid_part,
    simulated_hardware_file,
    state_directory,
    user_file,
)
from esnode.config.metric_sets import SETS
from esnode.config.schema import Key
from esnode.config.values import MASK, Address, format_duration, without_credentials
from esnode.views.text.text import table

VALUE_COLUMNS = 26
"""Enough for nearly all values; with the longest key and a source it makes 80 columns."""


class _Entry(TypedDict):
    """A setting, and where its value comes from."""

    key: str
    value: object
    source: str
    where: str
    has_effect: bool
    via: NotRequired[str]


@click.group(cls=CommandGroup, aliases={"get": "show"})
def config() -> None:
    """Show or change the configuration.

    Precedence, highest first: flags, environment variables (ESNODE_KEY), esnode.toml (--config, the
    working directory, or /etc/esnode), the cluster's prices, defaults.

    \b
    esnode config show
    esnode config set scrape_interval=1s
    esnode config unset scrape_interval
    """


@config.command()
@click.argument("setting", metavar="[KEY]", required=False)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.config/1).")
@click.option("--all", "show_all", is_flag=True, help="Also keys that have no effect yet.")
@click.pass_context
def show(ctx: click.Context, as_json: bool, show_all: bool, setting: str | None = None) -> None:
    """Show every value and where it comes from, or only the value of KEY. Secrets are masked.

    \b
    esnode config show
    esnode config show scrape_interval
    ESNODE_SCRAPE_INTERVAL=1s esnode config show --json
    """
    if socket_option(ctx):
        require_local(ctx, "shows the local settings")
    loaded = config_or_exit(ctx)
    for warning in loaded.warnings:
        echo(f"esnode: warning: {warning}", err=True)
    if setting is None or setting.replace("-", "_") in RATE_KEYS:
        loaded = _with_cluster_rates(loaded)
    entries = _entries(loaded, show_all=show_all or setting is not None)
    if setting is not None:
        entries = [_entry_of(entries, setting)]
        if not as_json:
            echo(_shown(entries[0]["value"]))
            return
    if as_json:
        document = {
            "schema": "esnode.config/1",
            "file": None if loaded.file is None else str(loaded.file),
            "values": entries,
        }
        echo(json.dumps(document, indent=2))
        return
    rows = [[entry["key"], _shown(entry["value"]), _origin_text(entry)] for entry in entries]
    echo(fitted(table(["KEY", "VALUE", "FROM"], rows, widest={1: VALUE_COLUMNS})))


def _with_cluster_rates(loaded: LoadedConfig) -> LoadedConfig:
    folder = agent_folder(loaded)
    if not any(os.path.exists(folder / name) for name in ("agent.sock", "identity")):
        return loaded
    from esnode.cli.cluster_config import with_agents_rates

    return with_agents_rates(loaded, folder)


def _origin_text(entry: _Entry) -> str:
    text = f"{entry['source']} {entry['where']}".strip()
    if "via" in entry:
        text = f"{entry['via']}, {text}"
    if not entry["has_effect"]:
        text += "  (no effect in this version)"
    return text


def _entry_of(entries: list[_Entry], name: str) -> _Entry:
    by_key = {entry["key"]: entry for entry in entries}
    if entry := by_key.get(name.replace("-", "_")):
        return entry
    similar = get_close_matches(name, by_key, n=1)
    advice = f"did you mean {similar[0]}?" if similar else "`esnode config show` lists them"
    raise click.UsageError(f"unknown setting {name!r}; {advice}")


def _entries(loaded: LoadedConfig, *, show_all: bool) -> list[_Entry]:
    entries = []
    for key in KEYS.values():
        origin = loaded.origins[key.name]
        if key.is_dormant and origin.source == "default" and not show_all:
            continue
        value = _effective_value(loaded, key)
        entry: _Entry = {
            "key": key.name,
            "value": MASK if key.is_secret and value else _plain(value, key),
            "source": origin.source,
            "where": origin.where,
            "has_effect": not key.is_dormant,
        }
        if origin.via:
            entry["via"] = origin.via
        entries.append(entry)
    return entries


def _effective_value(loaded: LoadedConfig, key: Key) -> object:
    """Return the effective value, with default paths resolved."""
    match key.name:
        case "state_dir":
            return str(state_directory(loaded.config, os.environ))
        case "simulated_hardware_path" if loaded.config.hardware != "auto":
            return str(simulated_hardware_file(loaded.config, os.environ))
        case _:
            return getattr(loaded.config, key.attribute)


def _plain(value: object, key: Key) -> object:
    match value:
        case Address():
            return str(value)
        case tuple() if key.name == "tags":
            return dict(value)
        case tuple():
            return [_plain(item, key) for item in value]
        case str():
            return without_credentials(value)
        case float() if key.metavar == "DURATION":
            return format_duration(value)
        case _:
            return value


def _shown(value: object) -> str:
    match value:
        case None:
            return "-"
        case bool():
            return "true" if value else "false"
        case float():
            return f"{value:g}"
        case list():
            return ",".join(map(str, value)) or "-"
        case dict():
            return ",".join(f"{name}={text}" for name, text in value.items()) or "-"
        case _:
            return str(value)


_for_cluster = click.option(
    "--cluster",
    "is_for_cluster",
    is_flag=True,
    help="On every node, signed with the operator key. Only for prices and the carbon intensity.",
)
_operator_dir = click.option(
    "--operator-dir", metavar="DIR", help="With --cluster. Default: ~/.config/esnode/CLUSTER."
)


def _change_cluster(
    ctx: click.Context, values: Mapping[str, str | None], operator_dir: str | None
) -> None:
    from esnode.cli.cluster_config import change_cluster_rates

    change_cluster_rates(ctx, values, operator_dir)


@config.command("set")
@click.argument("assignment", nargs=-1, required=True, metavar="KEY=VALUE...")
@_for_cluster
@_operator_dir
@click.pass_context
def set_(
    ctx: click.Context, assignment: tuple[str, ...], is_for_cluster: bool, operator_dir: str | None
) -> None:
    """Set keys in the configuration file, preserving comments and order.

    \b
    esnode config set scrape_interval=1s
    esnode config set power_control=observe    shadow mode; enforce ends it
    esnode config set orchestrator.token=... tags=env=prod,row=7
    esnode config set --cluster gpu_price_per_hour=2.5 energy_price_currency=EUR

    Edits the active file, or creates esnode.toml. The output says whether a running agent needs
    SIGHUP or a restart. Setting only `socket` creates ~/.config/esnode/esnode.toml. A value that
    does not fit this machine, or that a variable overrides, is written with a warning.
    """
    changes: dict[str, str] = {}
    for text in assignment:
        key, equals, value = text.partition("=")
        if not equals:
            fail(f"{text!r} is not KEY=VALUE, e.g. scrape_interval=1s", code=EXIT_USAGE)
        if changes.setdefault(key.strip(), value) != value:
            fail(f"{key.strip()} is given twice with different values; keep one", code=EXIT_USAGE)
    if is_for_cluster:
        _change_cluster(ctx, changes, operator_dir)
        return
    _refuse_operator_dir(operator_dir)
    file = _write(ctx, changes)
    advice = "" if changes.keys() == {"socket"} else f"; {_how_to_apply(changes)}"
    echo(f"{file}: {', '.join(changes)} set{advice}")
    _warn_unused(changes)
    if changes.get("alert_webhook_url") or changes.get("alertmanager_url"):
        echo("note: afterwards, check the receivers with `esnode cluster alerts --test`", err=True)


@config.command("unset")
@click.argument("names", nargs=-1, required=True, metavar="KEY...")
@_for_cluster
@_operator_dir
@click.pass_context
def _unset(
    ctx: click.Context, names: tuple[str, ...], is_for_cluster: bool, operator_dir: str | None
) -> None:
    """Remove keys from the configuration file, so that their defaults apply.

    \b
    esnode config unset scrape_interval
    esnode config unset tls_certificate_path tls_key_path
    esnode config unset --cluster gpu_price_per_hour
    """
    if is_for_cluster:
        _change_cluster(ctx, dict.fromkeys(names), operator_dir)
        return
    _refuse_operator_dir(operator_dir)
    from esnode.cli.setup_checks import file_problems, warn
    from esnode.config.edit import unset_keys

    names = tuple(dict.fromkeys(names))
    try:
        named = _named_file(ctx)
        file = named or _file_to_edit(names)
        removed = unset_keys(file, names, partial(_keep_budget_enforced, ctx, file))
    except ConfigError as error:
        fail(*error.problems, code=EXIT_USAGE)
    if removed:
        advice = "" if removed == ["socket"] else f"; {_how_to_apply(removed)}"
        echo(f"{file}: {', '.join(removed)} unset{advice}")
    for name in names:
        if name not in removed:
            echo(f"{file}: {name} is not set there")
    warn(file_problems(file, [name for name in names if name in KEYS], is_named=bool(named)))


def _refuse_operator_dir(operator_dir: str | None) -> None:
    if operator_dir is not None:
        raise click.UsageError("--operator-dir needs --cluster.")


def _named_file(ctx: click.Context) -> Path | None:
    require_local_option(ctx, "edits a local file")
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    named = root_options.get("config_file") or os.environ.get("ESNODE_CONFIG")
    return Path(os.path.expanduser(named)) if named else None


def _write(ctx: click.Context, changes: dict[str, str]) -> Path:
    from esnode.cli.setup_checks import file_problems, setting_problems, warn
    from esnode.config.edit import set_keys

    try:
        named = _named_file(ctx)
        file = named or _file_to_edit(changes)
        was_public = _is_public(file)
        set_keys(file, changes, partial(_keep_budget_enforced, ctx, file))
        written = load(flags={}, environment={}, file=file).config
    except ConfigError as error:
        fail(*error.problems, code=EXIT_USAGE)
    if was_public and not _is_public(file):
        echo(f"note: {file} now holds a secret, so other users can no longer read it", err=True)
    warn(file_problems(file, changes, is_named=bool(named)))
    warn(setting_problems(written, changes))
    return file


def _keep_budget_enforced(ctx: click.Context, file: Path, edited_file: Path) -> None:
    """Refuse an edit that would stop this node's power capping without naming `power_control`."""
    flags = flags_given(ctx)
    before, after = (
        load_valid_part(flags=flags, environment=os.environ, file=path if path.exists() else None)
        for path in (file, edited_file)
    )
    mode = after.config.power_control
    is_inherited = after.origins["power_control"].via == "control_mode"
    if before.config.power_control != "enforce" or mode == "enforce" or not is_inherited:
        return
    from esnode.power.enforce.budget_marker import has_marker

    if has_marker(agent_folder(before), os.environ):
        raise ConfigError(
            [
                f"this node enforces a power budget, and control_mode = {mode} would stop its "
                "power capping, so nothing was changed. To return to the default modes, run "
                "`esnode config unset control_mode`. To use this mode for the other controllers, "
                f"run `esnode config set control_mode={mode} power_control=enforce`"
            ]
        )


def _is_public(file: Path) -> bool:
    return os.path.exists(file) and bool(file.stat().st_mode & stat.S_IROTH)


def _file_to_edit(names: Iterable[str]) -> Path:
    if file := find_file(None, {**os.environ, "ESNODE_CONFIG": ""}, current_directory()):
        return file
    if set(names) == {"socket"} and (file := user_file(os.environ)):
        with suppress(OSError):  # reported when the file is written
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        return file
    is_system = system.user_id() == 0 and SYSTEM_FILE.parent.is_dir()
    if not is_system and (file := distrusted_file(current_directory())):
        raise ConfigError([f"{file} belongs to another user; to edit it, name it with --config"])
    return SYSTEM_FILE if is_system else current_directory() / FILE_NAME


def _switch(ctx: click.Context, name: str, value: str) -> None:
    file = _write(ctx, dict.fromkeys(SETS[name], value))
    word = "on" if value == "true" else "off"
    echo(f"{file}: {', '.join(SETS[name])} {word}; {_how_to_apply(SETS[name])}")
    _warn_unused(SETS[name])


def _how_to_apply(names: Iterable[str]) -> str:
    if not system.IS_WINDOWS and all(name in KEYS and KEYS[name].is_reloadable for name in names):
        return "reload a running agent with SIGHUP"
    return "restart a running agent to apply the change"


def _warn_unused(names: Iterable[str]) -> None:
    for name in names:
        if KEYS[name].is_dormant:
            echo(f"note: {name} has no effect in this version", err=True)


@click.command("enable-metric-set")
@click.argument("name", type=click.Choice(list(SETS)), metavar="SET")
@click.pass_context
def enable_metric_set(ctx: click.Context, name: str) -> None:
    """Turn a set of collectors on in the configuration file.

    SET is host, gpu, power, app, mcp or all.

    \b
    esnode enable-metric-set app
    """
    _switch(ctx, name, "true")


@click.command("disable-metric-set")
@click.argument("name", type=click.Choice(list(SETS)), metavar="SET")
@click.pass_context
def disable_metric_set(ctx: click.Context, name: str) -> None:
    """Turn a set of collectors off in the configuration file.

    SET is host, gpu, power, app, mcp or all.

    \b
    esnode disable-metric-set gpu
    """
    _switch(ctx, name, "false")
