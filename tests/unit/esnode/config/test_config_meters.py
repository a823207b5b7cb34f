"""Tests the `[[drivers]]` tables of the configuration file, which describe external
power meters.
"""

import random
import re
import tomllib

import pytest

from esnode.config import ConfigError, load
from esnode.config.meters import parse_meters
from tests.support.builders.meters import config_text, table
from tests.support.harness.views.manual import manual_page

MANUAL = manual_page("power/meters.md")
EXAMPLES = tomllib.loads("".join(re.findall(r"```toml\n(.*?)```", MANUAL, re.S)))["drivers"]
SNMP = table("snmp", 1, preset="apc", community="hunter2")


def loaded(folder, *tables):
    (folder / "esnode.toml").write_text(config_text(*tables))
    return load(flags={}, environment={}, file=folder / "esnode.toml")


def test_the_manuals_examples_load():
    specs, invalid = parse_meters(EXAMPLES)

    assert ([spec.port for spec in specs], invalid) == ([161, 443, 502, 8883], [])


def test_esnode_core_driver_tables_load_as_sensors():
    params = {
        "modbus": {"slave_id": "3", "registers": "40001:voltage:1:0.1,40005:power:2:1.0"},
        "dnp3": {"local_addr": "1", "remote_addr": "1024"},
        "snmp": {"community": "public", "oids": "1.3.6.1.2.1.1.3.0"},
        "mqtt": {"topics": "a/#,b/#", "qos": "1", "mappings": "a/+/p:power:kw:data.p:1.0"},
    }
    specs, invalid = parse_meters(
        [{"protocol": key, "id": key, "target": "h:1", "params": params[key]} for key in params]
    )

    assert (invalid, {spec.role for spec in specs}) == ([], {"sensor"})
    assert [(p.address, p.encoding, p.scale) for spec in specs for p in spec.options.points] == [
        ("40001", "u16", 0.1),
        ("40005", "u32", 1),
        ("1.3.6.1.2.1.1.3.0", "", 1),
        ("a/+/p", "data.p", 1),
    ]


@pytest.mark.parametrize(
    ("tables", "problem"),
    [
        ([SNMP, SNMP], "same id"),
        ([SNMP, SNMP | {"id": "b"}], "count them twice"),
        ([SNMP | {"id": str(n), "target": f"pdu{n}"} for n in range(9)], "at most 8"),
        ([SNMP | {"comunity": "hunter2"}], "did you mean community?"),
        ([SNMP | {"community": ["hunter2"]}], "not text"),
        ([SNMP | {"community_file": "/x"}], "both set"),
        ([SNMP | {"params": {"community": "hunter2"}}], "also set in params"),
        ([SNMP | {"target": "me:hunter2@pdu"}], "credentials"),
        ([SNMP | {"target": "pdu:hunter2"}], "HOST:PORT"),
        ([SNMP | {"version": 3}], "takes a username"),
        ([SNMP | {"interval": 5}], "no unit"),
        ([SNMP | {"interval": "1m", "max_age": "10s"}], "twice the interval"),
        ([table("snmp", 1)], "preset or oids"),
        ([table("redfish", 1, path="https://me:hunter2@bmc/x")], "resource path"),
        ([table("modbus", 1, registers="1:voltage:f32")], "no entry of type power"),
        ([table("modbus", 1, registers="1:power:f32,0x1:power:2")], "twice"),
        ([table("modbus", 1, registers="1:power:f32:nan")], "scale"),
        ([table("mqtt", 1, mappings="r/+:power:W")], "wildcard"),
        ([table("mqtt", 1, mappings="r:power:kVA")], "power unit"),
        ([table("mqtt", 1, mappings="r:power:kW:value:1000")], "kW twice"),
    ],
)
def test_an_invalid_meter_is_refused_without_its_secret(tmp_path, tables, problem):
    with pytest.raises(ConfigError, match=re.escape(problem)) as caught:
        loaded(tmp_path, *tables)

    assert "hunter2" not in f"{caught.value} {caught.value.rest!r}"


def test_one_file_serves_many_racks(tmp_path):
    tables = [SNMP | {"rack": f"R{n}", "target": f"[fd00::{n}]"} for n in range(20)]
    specs, _ = parse_meters(loaded(tmp_path, *tables).config.drivers)

    assert [spec.target for spec in specs if spec.applies_to("n1", "r7")] == ["[fd00::7]:161"]


def test_any_mutation_gives_a_meter_or_one_printable_error():
    rng = random.Random(1)
    keys = sorted({*re.findall(r"`(\w+)`", MANUAL), *(key for one in EXAMPLES for key in one)})
    odd = [True, -1, 1e999, [], [[]], {}, "", "\x1b[2J", ":::::", "[", "9" * 5000, "\u0663"]
    for _ in range(3000):
        example = rng.choice(EXAMPLES)
        key = rng.choice(rng.choice([keys, list(example)]))
        text = str(example.get(key, "1")).strip("[]'")
        at = rng.randrange(len(text))
        typo = text[:at] + rng.choice(":,/#+.[ -\n\0") + text[at + 1 :]
        specs, invalid = parse_meters([example | {key: rng.choice([typo, rng.choice(odd)])}])

        assert len(specs) + len(invalid) == 1
        assert all(str(one).isprintable() and len(str(one)) < 400 for one in invalid)
