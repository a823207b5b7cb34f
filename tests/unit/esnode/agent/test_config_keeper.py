"""A node under a budget stores every valid `esnode.toml`, and gets the same settings back."""

from types import SimpleNamespace

import pytest
import trio
import trio.lowlevel

from cluster.base.structs import replace
from esnode.agent import config_keeper
from esnode.agent.config_keeper import ConfigKeeper, config_path
from esnode.agent.invalid_config import last_valid_config
from esnode.base.inputs.documents import parse_toml
from esnode.base.inputs.errors import BadValue
from esnode.config import ConfigError, load
from esnode.config.keys import KEYS
from esnode.config.meters import parse_meters

# Every type of TOML. A decimal's spelling matters: 350.125 is refused as ambiguous.
SCALARS = (
    "true", "false", "0", "2", "0x10", "0.0", "0.3", "0.50", "2.0", "350.1250", "1_000.5", "+1.5",
    "6e2", "inf", "nan", "2027-01-09", "07:30:00", "2027-01-09T07:30:00", "2027-01-09T07:30:00Z",
    "2027-01-09 07:30:00.25+01:00",
)  # fmt: skip
TEXTS = (
    "text", "7s", "off", "on", "observe", "none", "all", "uuids", "debug", "json", "slurm",
    "dcgm", "swap", "realistic", "~/données", "127.0.0.1:1", "http://127.0.0.1:1/x", "10.0.0.0/8",
    "0000:3b:00.0", "a=1", "0.4:0.5", "simulated:h100x8", "qos:low", "qos:low=1",
)  # fmt: skip
VALUES = (*SCALARS, *(f'"{text}"' for text in TEXTS), '{ a = "b" }')
NEEDED_WITH = {
    "tls_certificate_path": 'tls_key_path = "key.pem"',
    "tls_key_path": 'tls_certificate_path = "certificate.pem"',
}
METERS = """
[[drivers]]
id = "pdu"
protocol = "modbus"
role = "rack"
target = "127.0.0.1:1"
registers = ["1:power:f32"]
max_watts = 350.1250
params = { slave_id = 2.0, rack = 1e3 }

[[drivers]]  # in esnode-core's form, which may have any other keys
id = "old"
params = { scale = 0.10, limit = inf, offset = nan, installed = 2027-01-09T07:30:00Z }
"""


@pytest.fixture(autouse=True)
def no_pause_between_checks(monkeypatch):
    async def no_pause(_seconds):
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(config_keeper, "next_snapshot", no_pause)


def load_text(folder, text):
    (folder / "esnode.toml").write_text(text)
    return load(flags={"state_dir": str(folder)}, environment={}, file=folder / "esnode.toml")


def stored_and_loaded(folder, loaded):
    power = SimpleNamespace(deps=SimpleNamespace(budget_marker=SimpleNamespace(exists=True)))
    config_path(folder).unlink(missing_ok=True)

    async def store():
        with trio.CancelScope() as first_pass:

            def current():
                if config_path(folder).exists():
                    first_pass.cancel()
                return loaded

            await ConfigKeeper(folder, power, current).run()

    trio.run(store)
    return last_valid_config(folder, ConfigError(["a typo"])).config


def valid_values(name):
    """Yield each value that the key's parser accepts, alone or in a list."""
    for value in (*VALUES, *(f"[{value}]" for value in VALUES)):
        try:
            KEYS[name].parse(parse_toml(f"value = {value}")["value"])
        except BadValue:
            continue
        yield value


@pytest.mark.parametrize("name", sorted(KEYS.keys() - {"drivers", "state_dir"}))
def test_every_valid_value_of_a_key_is_stored_and_loaded(tmp_path, name):
    key = KEYS[name]
    settings = []
    for value in valid_values(name):
        if value.startswith('"') and set(settings) - {key.default}:  # one string is enough
            continue
        try:
            loaded = load_text(tmp_path, f"{name} = {value}\n{NEEDED_WITH.get(name, '')}")
        except ConfigError:
            continue
        expected = replace(loaded.config, orchestrator_token=None)
        assert stored_and_loaded(tmp_path, loaded) == expected, value
        settings.append(getattr(loaded.config, key.attribute))

    assert any(setting != key.default for setting in settings), "add a valid value to VALUES"


def test_meters_are_stored_and_loaded(tmp_path):
    loaded = load_text(tmp_path, METERS)

    meters, invalid = parse_meters(stored_and_loaded(tmp_path, loaded).drivers)

    assert (meters, invalid) == parse_meters(loaded.config.drivers)
    assert [(meter.max_watts, meter.rack) for meter in meters] == [(350.125, "1e3")]
