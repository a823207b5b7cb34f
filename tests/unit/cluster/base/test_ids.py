"""The format of node IDs and names, and the errors for invalid ones."""

import pytest

from cluster.base.errors import Malformed, Misuse
from cluster.base.ids import (
    ClusterId,
    NodeId,
    OperatorId,
    parse_cluster_name,
    parse_name_prefix,
    parse_node_name,
    parse_rack,
    parse_roles,
)

PUBLIC_KEY = bytes(range(32))
WRITTEN = "630dcd2966c4336691125448bbb25b4f"
"""The expected text of a node ID.

It is the first half of the output of `printf '\\000\\001...\\037' | sha256sum`.
"""


def test_a_node_id_is_the_first_half_of_the_hash_of_its_key() -> None:
    node_id = NodeId.of_public_key(PUBLIC_KEY)

    assert str(node_id) == WRITTEN
    assert node_id.short == "630dcd29"
    assert repr(node_id) == "NodeId(630dcd29...)"


def test_node_id_round_trips() -> None:
    assert NodeId.parse(f" {WRITTEN.upper()} ") == NodeId.of_public_key(PUBLIC_KEY)
    assert NodeId.from_wire(bytes.fromhex(WRITTEN)) == NodeId.of_public_key(PUBLIC_KEY)


def test_node_ids_sort_like_their_hex_form() -> None:
    ids = [NodeId(bytes([number]) * 16) for number in (200, 3, 90)]

    assert [one.short for one in sorted(ids)] == ["03030303", "5a5a5a5a", "c8c8c8c8"]


@pytest.mark.parametrize(
    ("kind", "text", "line"),
    [
        pytest.param(
            NodeId,
            "630dcd29",
            "'630dcd29' is not a node id: expected 32 hexadecimal digits",
            id="short",
        ),
        pytest.param(
            ClusterId,
            "x" * 32,
            f"'{'x' * 32}' is not a cluster id: expected 32 hexadecimal digits",
            id="x",
        ),
        pytest.param(
            OperatorId, "", "'' is not an operator id: expected 32 hexadecimal digits", id="empty"
        ),
    ],
)
def test_invalid_node_id_gives_one_line_error(kind: type[NodeId], text: str, line: str) -> None:
    with pytest.raises(Malformed) as caught:
        kind.parse(text)

    assert str(caught.value) == line


@pytest.mark.parametrize("value", [b"", b"x" * 15, b"x" * 17, "x" * 16, None, 7])
def test_malformed_node_id_from_a_peer_is_rejected(value: object) -> None:
    with pytest.raises(Malformed):
        NodeId.from_wire(value)


def test_node_id_of_wrong_length_raises_misuse() -> None:
    with pytest.raises(Misuse):
        NodeId(b"short")
    with pytest.raises(Misuse):
        NodeId.of_public_key(b"short")


@pytest.mark.parametrize("name", ["gpu-17", "a", "7", "gpu-17.hall-2.example", "x" * 63])
def test_node_name_accepts_dns_labels(name: str) -> None:
    assert parse_node_name(name) == name


@pytest.mark.parametrize(
    ("name", "line"),
    [
        pytest.param("", "node name is empty", id="empty"),
        pytest.param(
            "GPU-17",
            "node name 'GPU-17' must be letters a-z, digits and inner hyphens, joined by dots; "
            "try 'gpu-17'",
            id="upper",
        ),
        pytest.param(
            "gpu_17",
            "node name 'gpu_17' must be letters a-z, digits and inner hyphens, joined by dots; "
            "try 'gpu-17'",
            id="underscore",
        ),
        pytest.param(
            "gpu..17",
            "node name 'gpu..17' must be letters a-z, digits and inner hyphens, joined by dots; "
            "try 'gpu.17'",
            id="two-dots",
        ),
        pytest.param(
            "x" * 64,
            f"node name '{'x' * 37}...' is longer than 63 characters",
            id="long",
        ),
        pytest.param(
            "a\nb",
            "node name 'a\\nb' must be letters a-z, digits and inner hyphens, joined by dots",
            id="line-break",
        ),
    ],
)
def test_invalid_node_name_gives_one_line_error(name: str, line: str) -> None:
    with pytest.raises(Malformed) as caught:
        parse_node_name(name)

    assert str(caught.value) == line


@pytest.mark.parametrize("text", ["-a", "a-", "a.b", "ä", "a b", "r" * 33, "r01\n", ""])
def test_rack_and_cluster_names_must_be_one_dns_label(text: str) -> None:
    for parse in (parse_rack, parse_cluster_name):
        with pytest.raises(Malformed):
            parse(text)


@pytest.mark.parametrize("prefix", ["", "gpu", "gpu-", "gpu-17.", "hall-2.gpu-"])
def test_valid_prefix_can_start_a_node_name(prefix: str) -> None:
    assert parse_name_prefix(prefix) == prefix
    assert parse_node_name(f"{prefix}x").startswith(prefix)


@pytest.mark.parametrize("prefix", ["-", ".", "a..", "a.-", "a-.b", "A", "x" * 63])
def test_invalid_node_name_prefix_is_rejected(prefix: str) -> None:
    with pytest.raises(Malformed):
        parse_name_prefix(prefix)


def test_parse_roles_sorts_and_keeps_unknown_roles() -> None:
    assert parse_roles("work, power,work,later-role") == ("later-role", "power", "work")
    assert parse_roles("") == ()


@pytest.mark.parametrize(
    "text", ["a,,b", "Power", "7a", "a" * 25, ",".join(f"role-{n}" for n in range(9))]
)
def test_invalid_role_list_is_rejected(text: str) -> None:
    with pytest.raises(Malformed):
        parse_roles(text)
