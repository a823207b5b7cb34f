"""Builds a future version of the package `cluster`, which adds a field to every message.

The package is copied and patched, and each patched line must occur exactly once. An agent of that
version is thus a real process that sends different bytes.
"""

import shutil
from pathlib import Path

from tests.support.harness.agent.agents import REPOSITORY

CHANGES: dict[str, tuple[tuple[str, str], ...]] = {
    "gossip/wire.py": (
        (
            "return encode_document(_fields(message))",
            'return encode_document((*_fields(message), ("later", 1)))',
        ),
        (
            "    parts = list(encoded)\n",
            "    parts = list(encoded)\n"
            "    if sum(map(len, parts)) < 900:\n"
            '        parts.insert(0, encode_document((99, "a later message")))\n'
            "        parts.append(encode_document((11, bytes([99]) + bytes(140))))\n",
        ),
        (
            "return (bytes(entry.node_id), version.epoch, version.sequence, entry.content_hash)",
            "return (bytes(entry.node_id), version.epoch, version.sequence, entry.content_hash, 7)",
        ),
    ),
    "gossip/statements.py": (
        (
            "encoded_body = encode_document(body)",
            'encoded_body = encode_document((*body, "later"))',
        ),
    ),
    "transport/stream_frames.py": (
        (
            "encode_document((FRAME_FORMAT, *_fields(frame)))",
            'encode_document((FRAME_FORMAT, *_fields(frame), "later"))',
        ),
    ),
    "membership/records.py": (
        ('"chain", node_der, issuer_der)', '"chain", node_der, issuer_der, "later")'),
        (
            '"admission", record.payload, record.signature, *proof)',
            '"admission", record.payload, record.signature, *(proof or (b"",)), "later")',
        ),
        (
            "        request.offered[:OFFER_MAX],\n",
            "        request.offered[:OFFER_MAX], 9,\n",
        ),
    ),
    "status/report.py": (
        ("            report.view_digest,\n", "            report.view_digest,\n            5,\n"),
    ),
    "status/wire.py": (
        (
            "(*fields, *_trim_defaults((*before_conditions, conditions, *trimmed_after)))",
            "(*fields, *before_conditions, conditions, state.supports_nested_domains, 3)",
        ),
        ("        gpu.is_throttled,\n", "        gpu.is_throttled,\n        4,\n"),
        (
            "(*fields, *_trim_defaults(optional_fields)))\n\n\ndef decode_rack_state",
            "(*fields, *optional_fields, 8))\n\n\ndef decode_rack_state",
        ),
        (
            "        _scale(total.age_seconds, _TENTHS),\n    )",
            "        _scale(total.age_seconds, _TENTHS),\n        2,\n    )",
        ),
    ),
}


def write_later_version(folder: Path) -> str:
    """Write the patched package into a folder, and return the PYTHONPATH that selects it."""
    copy = folder / "cluster"
    shutil.copytree(
        REPOSITORY / "cluster", copy, ignore=shutil.ignore_patterns("__pycache__", "*.pyc")
    )
    for name, changes in CHANGES.items():
        path = copy / name
        text = path.read_text(encoding="utf-8")
        for before, after in changes:
            assert text.count(before) == 1, (
                f"{name}: {before!r} is there {text.count(before)} times"
            )
            text = text.replace(before, after)
        path.write_text(text, encoding="utf-8")
    return f"{folder}:{REPOSITORY}"
