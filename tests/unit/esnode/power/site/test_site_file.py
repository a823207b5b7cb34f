"""Tests how the site file is parsed, and the errors for invalid files.

Also tests the encoding of the signed command that stores which budget the file gives a rack or row.
"""

import contextlib
import tomllib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from cluster.power.declarations import (
    Declaration,
    decode_declaration,
    encode_declaration,
    leaves_of,
)
from esnode.base.inputs.errors import BadDocument
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.file import declared_racks, is_site_document, load_site, parse_site
from esnode.power.site.names import domain_id_in_file, name_in_file
from esnode.power.site.nesting import infer_parts
from tests.support.harness.agent.agents import REPOSITORY

TEXT = """\
[domains.site]
budget = "75 kW"
contains = ["row-a", "r03"]

[domains.row-a]
budget = "41 kW"
peak = "51 kW"
contains = ["r01", "r02"]

[racks.r01]
budget = "24 kW"
nodes = 4
static = { switch = "400 W" }

[racks.r02]
budget = 24000
nodes = ["n5", "n6"]

[racks.r03]
budget = "34kW"
nodes = 4
"""
YAML = """\
Racks:
  R03: {power: 34 kw, nodes: 4}
  r02: {budget: "24,000 W", nodes: [n5, n6]}
  r01: {Budget: 0.024MW, nodes: "4", static: {switch: 400}}
domains:
  Site: {budget: 75kW, contains: "Row-A, rack:r03"}
  "row:a": {budget: 41kW, peak: 51kW, racks: [r01, R02]}
"""


def meaning(site):
    return {
        key: (one.budget_watts, one.peak_watts, one.parts, one.racks, one.static_watts)
        for key, one in site.items()
    }


def test_domains_follow_their_parts_and_know_their_racks():
    site = parse_site(TEXT, "site.toml")

    assert list(site)[-2:] == ["row:a", "site:main"]
    assert site["site:main"].racks == ("r01", "r02", "r03")
    assert (site["row:a"].limit_watts, site["row:a"].place) == (51_000, "site.toml: line 5")
    assert [(one.rack, one.nodes) for one in declared_racks(site)] == [
        ("r01", 4),
        ("r02", 2),
        ("r03", 4),
    ]


def test_supplied_sites_are_parsed():
    paths = sorted((REPOSITORY.parent / "shared/fixtures/site").glob("*.toml"))
    if not paths:
        pytest.skip("the supplied site files are not beside this checkout")
    for path in paths:
        tables, site = tomllib.loads(path.read_text()), load_site(path)

        assert {one.name for one in site.values()} == {*tables["racks"], *tables["domains"]}
        assert set(site["site:main"].racks) == set(tables["racks"])
        assert all(one.budget_watts <= site["site:main"].budget_watts for one in site.values())


def test_key_without_a_value_is_named():
    with pytest.raises(PowerCommandError, match="line 2: r01: budget has no value"):
        parse_site("racks:\n  r01:\n    budget:", "site.yaml")


def test_other_spellings_mean_the_same():
    assert meaning(parse_site(YAML, "site.yaml")) == meaning(parse_site(TEXT, "site.toml"))


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ('["r01", "r02"]', '["r01", "site"]', "is inside itself"),
        ('["r01", "r02"]', '["r01", "r09"]', "line 5: row-a: contains r09, which has no table"),
        ('["r01", "r02"]', '["r01", "R01"]', "line 5: row-a: contains R01 twice"),
        ('["r01", "r02"]', "[]", "line 5: row-a: contains must be a list"),
        ('peak = "51 kW"', 'peak = "41 kW"', "line 5: row-a: peak must be above budget"),
        ('peak = "51 kW"', 'paek = "51 kW"', "line 5: row-a: unknown key 'paek'"),
        ('peak = "51 kW"', 'power = "51 kW"', "line 5: row-a: sets budget twice"),
        ('peak = "51 kW"', f'meters = "{"m" * 25}"', "line 5: row-a: meters lists up to 8 IDs"),
        ('"34kW"', '"34kW"\nmeters = "pdu"', "line 19: r03: a rack's meters are the [[drivers]]"),
        ('"34kW"', "34.5", "line 19: r03: budget '34.5' has a fraction of a watt"),
        ("[racks.r03]", "[racks.R01]", "R01: is another spelling of r01"),
        ("[domains.site]", "[domains.rack-1]", "line 1: rack-1: would be a rack's ID"),
        ("[domains.site]", "[domains.r03]", "line 1: r03: contains r03, which is ambiguous"),
    ],
)
def test_error_names_the_line_and_the_cause(old, new, error):
    with pytest.raises(PowerCommandError) as raised:
        parse_site(TEXT.replace(old, new), "site.toml")

    (line,) = raised.value.lines
    assert line.startswith("site.toml: line ")
    assert error in line


@pytest.mark.parametrize("text", ["", "[rows.a]\nbudget = 1", "racks = 3", "[[racks]]\nbudget = 1"])
def test_file_without_rack_tables_gets_an_example(text):
    with pytest.raises(BadDocument, match=r"\[racks.r01\]"):
        parse_site(text, "site.toml")


def test_reconciler_needs_node_counts_and_still_takes_racks_alone():
    with pytest.raises(PowerCommandError, match="line 10: r01: needs its number of nodes"):
        declared_racks(parse_site(TEXT.replace("nodes = 4\nstatic", "static"), "site.toml"))
    assert not is_site_document({"racks": {"power": "20kW", "nodes": 3}})


@given(st.data())
def test_damaged_file_is_parsed_or_refused(data):
    text, suffix = data.draw(st.sampled_from([(TEXT, "toml"), (YAML, "yaml")]))
    at = data.draw(st.integers(0, len(text)))
    damaged = text[:at] + data.draw(st.text("[]{}:=\"', \nar0-.", max_size=3))
    damaged += text[at + data.draw(st.integers(0, 12)) :]

    with contextlib.suppress(BadDocument, PowerCommandError):
        site = parse_site(damaged, f"site.{suffix}")
        assert all(part in site for one in site.values() for part in one.parts)


@given(st.from_regex(r"[a-cA-]{1,3}:(main|[a-cA-]{1,3})", fullmatch=True))
def test_exported_name_stands_for_its_domain(domain_id):
    assert domain_id_in_file(name_in_file(domain_id)) == domain_id


def test_site_consists_of_rows_and_not_of_the_feeds_across_them():
    racks_of = {"site:main": "12345", "row:a": "12", "row:b": "34", "feed:a": "135"}

    assert infer_parts("site:main", racks_of) == ["row:a", "row:b", "rack:5"]


def test_declaration_has_a_stable_encoding():
    one = Declaration(domain_id="site:main", budget_watts=5400, parts=("row:a", "rack:r03"))
    body = bytes.fromhex("94a9736974653a6d61696ecd1518c092a5726f773a61a87261636b3a723033")

    assert encode_declaration(one).body == body
    assert decode_declaration(body) == one


@pytest.mark.parametrize("meters", [(), ("a", "b")])
def test_declaration_keeps_its_meters(meters):
    one = Declaration(domain_id="row:a", budget_watts=0, meters=meters)

    assert decode_declaration(encode_declaration(one).body) == one


@given(st.binary(max_size=40))
def test_any_declaration_body_is_decoded_or_malformed(body):
    with contextlib.suppress(Malformed):
        assert decode_declaration(body).budget_watts >= 0


def test_divisions_that_contain_each_other_have_finite_leaves():
    parts = {"a:1": ("b:1", "rack:r01"), "b:1": ("a:1", "rack:r02")}
    divided = {
        key: Declaration(domain_id=key, budget_watts=1, parts=some) for key, some in parts.items()
    }

    assert leaves_of("a:1", divided) == ["rack:r01", "rack:r02"]
