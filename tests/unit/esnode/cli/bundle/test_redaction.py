"""Redaction hides identifiers and keeps the figures that a bug report needs."""

import ipaddress
import random
import uuid

import pytest

from esnode.cli.bundle.redaction import Redactor


@pytest.mark.parametrize(
    "text",
    [
        "0000:5d:00.0",
        "PCI:0000:5d:00",
        "12:30:45",
        "96.00.74.00.01",
        "1.3.6.1.4.1.318",
        "580.65.06",
    ],
)
def test_device_addresses_and_versions_are_not_redacted(text):
    assert Redactor().redact(f"at {text}: failed") == f"at {text}: failed"


def test_random_identifiers_are_hidden_consistently():
    chance = random.Random(1)
    for _ in range(200):
        secret = "".join(chance.choices("XYZ$^*(\\[+.", k=12))
        values = [
            secret,
            ipaddress.IPv4Address(chance.getrandbits(32)),
            ipaddress.IPv6Address(1 << 125 | chance.getrandbits(chance.randint(8, 120)) | 1),
            chance.randbytes(6).hex(":"),
            uuid.UUID(bytes=chance.randbytes(16)),
        ]
        redactor, form = Redactor(), chance.choice(["{}", "[{}]:161", "from {}.", "({}),"])
        redactor.hide("secret", secret)
        names = ["<secret-1>", "<ip-1>", "<ip-2>", "<mac-1>", "<uuid-1>"]
        assert redactor.redact([*map(form.format, values)] * 2) == [*map(form.format, names)] * 2


def test_names_from_one_document_are_hidden_in_another():
    redactor = Redactor()
    redactor.learn({"slots": [{"node": "gpu-1"}, {"node": "gpu-12"}]})
    document = {"line": "gpu-12 waits for gpu-1", "processes": [{"name": "train"}]}
    assert redactor.redact(document) == {"line": "<host-1> waits for <host-2>"}
