"""Whoever is judged by comparing is judged as the long way does, or goes the long way."""

import random
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as some

from cluster.base.errors import Malformed
from cluster.base.ids import ClusterName, NamePrefix, NodeName, RackId
from cluster.identity import keyring
from cluster.identity.certificate_cache import Likeness
from cluster.identity.certificates import CertificateFacts
from cluster.identity.chains import NodeIdentity, judge_node
from cluster.identity.der import SEQUENCE, read_element, write_element
from cluster.identity.enrolment import (
    InviteWish,
    NodeKeys,
    found_cluster,
    issue_invite,
    join,
    open_invite,
)
from cluster.identity.refusals import Refused, Rule
from cluster.membership.records import Chain
from cluster.node.factory import chain_of, judge_with
from tests.support.builders.identities import Lab

NOW = 1_750_000_000


class Gullible:
    """Takes every signature for good, so that what was signed has to be judged."""

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        return True


def nodes_of_one_invite(*names: str, seed: int = 1, prefix: str = "") -> list[NodeKeys]:
    random_bytes = random.Random(seed).randbytes
    authority = found_cluster(ClusterName("c"), now_unix_seconds=NOW, random_bytes=random_bytes)
    token = issue_invite(
        authority,
        InviteWish(rack=RackId("r1"), ttl_seconds=60, name_prefix=NamePrefix(prefix)),
        seeds=(),
        now_unix_seconds=NOW,
        random_bytes=random_bytes,
    )
    invite = open_invite(token)
    return [
        join(invite, NodeName(name), now_unix_seconds=NOW + at, random_bytes=random_bytes)
        for at, name in enumerate(names)
    ]


def judge_long(node: NodeKeys, data: bytes) -> NodeIdentity | None:
    """Who these bytes prove somebody to be, in the place of a node's certificate."""
    try:
        chain = keyring.read_certificate(data), node.chain[1]
        judged = judge_node(chain, node.authority, Gullible())
    except Malformed:
        return None
    return None if isinstance(judged, Refused) else judged


def likeness_of(node: NodeKeys) -> Callable[[bytes], NodeIdentity | None]:
    """What is judged by comparing with the certificate of this node."""
    likeness, issuer = Likeness(Gullible()), node.chain[1]
    likeness.keep(node.chain[0], issuer, node.identity)
    return lambda data: likeness.judge(data, issuer.der)


def test_one_certificate_of_an_invite_is_read_and_the_others_say_the_same(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lab = Lab()
    judging, invite = lab.join(lab.invite(), "gpu-1"), lab.invite()
    nodes = [lab.join(invite, f"gpu-{at}.hall-2") for at in range(10, 30)]
    read: list[bytes] = []

    def count(data: bytes) -> CertificateFacts:
        read.append(data)
        return read_certificate(data)

    read_certificate = keyring.read_certificate
    monkeypatch.setattr(keyring, "read_certificate", count)
    judge = judge_with(judging)

    assert [judge(chain_of(one)) for one in nodes] == [one.identity for one in nodes]
    assert read == [one.der for one in nodes[0].chain]


def test_who_came_by_the_same_invite_is_like_oneself(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = nodes_of_one_invite("gpu-01", "gpu-02", "gpu-03")

    def refuse(_data: bytes) -> CertificateFacts:
        raise AssertionError("nothing has to be read")

    monkeypatch.setattr(keyring, "read_certificate", refuse)
    judge = judge_with(nodes[0])

    assert [judge(chain_of(one)) for one in nodes] == [one.identity for one in nodes]


def test_a_certificate_like_others_that_its_issuer_did_not_sign_is_refused() -> None:
    first, second = nodes_of_one_invite("gpu-1", "gpu-2")
    judge = judge_with(first)
    judge(chain_of(first))
    data = second.chain[0].der

    judged = judge(Chain(node_der=data[:-1] + b"\x00", issuer_der=second.chain[1].der))

    assert isinstance(judged, Refused)
    assert judged.rule is Rule.SIGNATURE


@pytest.mark.parametrize("mask", [0x01, 0x80, 0xFF])
def test_a_certificate_with_any_byte_changed_is_judged_as_the_long_way_does(mask: int) -> None:
    first, second = nodes_of_one_invite("gpu-01", "gpu-02")
    judge_alike = likeness_of(first)
    assert judge_alike(second.chain[0].der) == second.identity

    for at in range(len(second.chain[0].der)):
        data = bytearray(second.chain[0].der)
        data[at] ^= mask
        changed = bytes(data)
        assert judge_alike(changed) in (None, judge_long(second, changed)), at


@given(some.data())
def test_whatever_bytes_come_they_are_judged_as_the_long_way_does(data: some.DataObject) -> None:
    first, second = nodes_of_one_invite("gpu-01", "gpu-02")
    judge_alike = likeness_of(first)
    der = second.chain[0].der
    begin = data.draw(some.integers(0, len(der)))
    length = data.draw(some.integers(0, min(len(der) - begin, 40)))
    put = some.binary(min_size=length, max_size=length) | some.binary(max_size=40)

    changed = der[:begin] + data.draw(put) + der[begin + length :]

    assert judge_alike(changed) in (None, judge_long(second, changed))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"gpu-02", b"gpu-03"),  # another name, in both places
        (b"gpu-02", b"gpu-0-"),
        (b"gpu-02", b"GPU-02"),
        (b"gpu-02", b"cpu-02"),
        (b"gpu-02", b"gpu.02"),
        (b"250615140641Z", b"250615140642Z"),  # another begin
        (b"250615140641Z", b"250231140641Z"),  # a day that there is not
        (b"250615140641Z", b"490615140641Z"),  # after its end
        (b"250615140641Z", b"240615140641Z"),  # before its issuer's
    ],
)
def test_values_that_are_changed_alike_in_all_places_are_judged_as_the_long_way_does(
    old: bytes, new: bytes
) -> None:
    first, second = nodes_of_one_invite("gpu-01", "gpu-02", prefix="gpu")
    changed = second.chain[0].der.replace(old, new)
    assert changed != second.chain[0].der

    assert likeness_of(first)(changed) == judge_long(second, changed)


def elements(data: bytes, at: int, end: int) -> list[bytes]:
    found: list[bytes] = []
    while at < end:
        _, _, next_at = read_element(data, at)
        found.append(data[at:next_at])
        at = next_at
    return found


def with_first_extension(der: bytes, content: bytes) -> bytes:
    """The same certificate with one more extension before the others, of a kind of nobody."""
    signed_part, *rest = elements(der, 4, len(der))
    *before, extensions = elements(signed_part, 4, len(signed_part))
    strange = write_element(SEQUENCE, bytes.fromhex("06022a03") + write_element(0x04, content))
    _, at, _ = read_element(extensions, 0)
    _, at, _ = read_element(extensions, at)
    listed = write_element(SEQUENCE, strange + extensions[at:])
    signed_part = write_element(SEQUENCE, b"".join((*before, write_element(0xA3, listed))))
    return write_element(SEQUENCE, b"".join((signed_part, *rest)))


def test_what_looks_like_a_name_in_a_strange_extension_is_none() -> None:
    (node,) = nodes_of_one_invite("gpu-01")
    der = node.chain[0].der
    names_at = der.index(bytes.fromhex("0603551d11")) - 2
    _, _, end = read_element(der, names_at)
    strange = with_first_extension(der, der[names_at:end])
    likeness, issuer = Likeness(Gullible()), node.chain[1]
    likeness.keep(keyring.read_certificate(strange), issuer, node.identity)
    assert judge_long(node, strange) == likeness.judge(strange, issuer.der) == node.identity

    changed = strange.replace(b"gpu-01", b"gpu-02", 2)  # in the subject, and in what is strange

    assert judge_long(node, changed) is None
    assert likeness.judge(changed, issuer.der) is None
