"""The exact bytes of esnode's certificate extensions, which every version must read."""

import pytest

from cluster.base.errors import Malformed, Misuse
from cluster.base.ids import POWER, WORK, NamePrefix, RackId, parse_node_name
from cluster.identity import der
from cluster.identity.certificates import PrivateExtension
from cluster.identity.extensions import (
    ARC,
    CertificateKind,
    CertificateTerms,
    read_terms,
    write_terms,
)
from cluster.identity.names import (
    is_in_subtree,
    node_domain,
    parse_node_domain,
    parse_rack_domain,
    rack_domain,
)

FULL = CertificateTerms(
    kind=CertificateKind.INVITE,
    roles=(POWER, WORK),
    name_prefix=NamePrefix("gpu-"),
    admit_until_unix_seconds=1_800_086_400,
    uses=200,
    needs_approval=True,
    may_found=True,
)
FULL_BYTES = {
    "1": "0c06696e76697465",
    "2": "0c0a706f7765722c776f726b",
    "3": "0c046770752d",
    "4": "02046b4b2380",
    "5": "020200c8",
    "6": "0101ff",
    "7": "0101ff",
}


def written(terms: CertificateTerms) -> dict[str, str]:
    return {one.oid.removeprefix(f"{ARC}."): one.value.hex() for one in write_terms(terms)}


def private(values: dict[str, str]) -> dict[str, PrivateExtension]:
    return {
        f"{ARC}.{last}": PrivateExtension(oid=f"{ARC}.{last}", value=bytes.fromhex(value))
        for last, value in values.items()
    }


def test_invite_terms_encode_to_golden_bytes() -> None:
    assert written(FULL) == FULL_BYTES


def test_terms_round_trip_and_ignore_unknown_extensions() -> None:
    later = {"8": "0500", "99.1": "ffff"}

    assert read_terms(private({**FULL_BYTES, **later})) == FULL


def test_default_terms_are_not_encoded() -> None:
    assert written(CertificateTerms(kind=CertificateKind.NODE)) == {"1": "0c046e6f6465"}


@pytest.mark.parametrize(
    ("values", "line"),
    [
        pytest.param({}, "certificate kind is missing", id="no-kind"),
        pytest.param(
            {"1": "0c0377687a"},
            "certificate kind is unknown to this version",
            id="unknown-kind",
        ),
        pytest.param({"1": ""}, "extension .1: DER element is truncated", id="nothing"),
        pytest.param({"1": "0c0377"}, "extension .1: DER element is truncated", id="torn"),
        pytest.param({"1": "0403616263"}, "extension .1: not a string", id="no-text"),
        pytest.param({"1": "0c01ff"}, "extension .1: string is not UTF-8", id="no-utf-8"),
        pytest.param({"1": FULL_BYTES["1"]}, "invite has no expiry", id="an-invite-without-an-end"),
        pytest.param(
            {**FULL_BYTES, "2": "0c0a776f726b2c706f776572"},
            "roles are empty or not sorted",
            id="roles-unsorted",
        ),
        pytest.param({**FULL_BYTES, "2": "0c00"}, "roles are empty or not sorted", id="none"),
        pytest.param({**FULL_BYTES, "3": "0c00"}, "name prefix is empty", id="no-prefix"),
        pytest.param({**FULL_BYTES, "5": "020100"}, "invite allows zero uses", id="no-uses"),
        pytest.param(
            {**FULL_BYTES, "5": "0201ff"},
            "extension .5: number is negative, too large or not in its shortest form",
            id="negative",
        ),
        pytest.param(
            {**FULL_BYTES, "5": "02020005"},
            "extension .5: number is negative, too large or not in its shortest form",
            id="padded",
        ),
        pytest.param(
            {**FULL_BYTES, "5": "02" + "09" + "01" * 9},
            "extension .5: number is negative, too large or not in its shortest form",
            id="too-large",
        ),
        pytest.param(
            {**FULL_BYTES, "5": "028101c8"},
            "extension .5: DER length is not in its shortest form",
            id="long-length",
        ),
        pytest.param(
            {**FULL_BYTES, "5": "028001c8"},
            "extension .5: DER element has an invalid length",
            id="no-length",
        ),
        pytest.param(
            {**FULL_BYTES, "6": "010100"}, "extension .6: boolean must be true", id="false"
        ),
        pytest.param({**FULL_BYTES, "6": "0101ff00"}, "extension .6: not a boolean", id="more"),
        pytest.param(
            {"1": "0c046e6f6465", "5": "020101"},
            "extension .5 is not allowed for certificate kind node",
            id="uses-of-a-node",
        ),
        pytest.param(
            {"1": "0c06697373756572", "3": "0c046770752d"},
            "extension .3 is not allowed for certificate kind issuer",
            id="prefix-of-an-issuer",
        ),
    ],
)
def test_invalid_terms_give_one_line_error(values: dict[str, str], line: str) -> None:
    with pytest.raises(Malformed) as caught:
        read_terms(private(values))

    assert str(caught.value) == line


@pytest.mark.parametrize(
    ("number", "encoded"),
    [
        (0, "020100"),
        (127, "02017f"),
        (128, "02020080"),
        (256, "02020100"),
        (2**31, "02050080000000"),
    ],
)
def test_der_integers_use_minimal_encoding(number: int, encoded: str) -> None:
    assert der.encode_number(number).hex() == encoded
    assert der.decode_number(bytes.fromhex(encoded)) == number


def test_der_text_over_127_bytes_uses_long_form_length() -> None:
    assert der.encode_text("x" * 200)[:3].hex() == "0c81c8"
    assert der.decode_text(der.encode_text("x" * 200)) == "x" * 200


def test_unencodable_der_value_raises_misuse() -> None:
    with pytest.raises(Misuse):
        der.encode_number(-1)
    with pytest.raises(Misuse):
        der.encode_text("x" * 256)


def test_node_and_rack_round_trip_as_dns_name() -> None:
    name, rack = parse_node_name("gpu-17.hall-2"), RackId("r01")

    assert rack_domain(rack) == "rack-r01.esnode.invalid"
    assert node_domain(name, rack) == "gpu-17.hall-2.rack-r01.esnode.invalid"
    assert parse_node_domain(node_domain(name, rack)) == (name, rack)
    assert parse_rack_domain(rack_domain(rack)) == rack


@pytest.mark.parametrize(
    "domain",
    [
        "",
        "esnode.invalid",
        "rack-r01.esnode.invalid",
        ".rack-r01.esnode.invalid",
        "gpu.r01.esnode.invalid",
        "gpu.rack-.esnode.invalid",
        "gpu.rack-r01.esnode.invalid.",
        "GPU.rack-r01.esnode.invalid",
        "gpu.rack-r01.esnode.example",
    ],
)
def test_invalid_node_dns_name_is_rejected(domain: str) -> None:
    with pytest.raises(Malformed):
        parse_node_domain(domain)


@pytest.mark.parametrize("domain", ["", "esnode.invalid", "r01.esnode.invalid", "rack-r01.org"])
def test_invalid_rack_dns_name_is_rejected(domain: str) -> None:
    with pytest.raises(Malformed):
        parse_rack_domain(domain)


@pytest.mark.parametrize(
    ("name", "domain", "is_below"),
    [
        ("a.example.org", "example.org", True),
        ("A.Example.ORG", "example.org", True),
        ("example.org", "example.org", True),
        ("anexample.org", "example.org", False),
        ("example.org", "a.example.org", False),
        ("a.example.org", ".example.org", True),
        ("example.org", ".example.org", False),
        ("anything", "", True),
    ],
)
def test_is_in_subtree_matches_subdomains(name: str, domain: str, is_below: bool) -> None:
    assert is_in_subtree(name, domain) is is_below
