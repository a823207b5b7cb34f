"""A manifest lists the files of a checkpoint.

Tests that invalid ones are rejected, and their hashes.
"""

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from esnode.jobs.migration.checkpoints.errors import escape_name
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    CONTENT_BYTES_MAX,
    Entry,
    FileEntry,
    FolderEntry,
    LinkEntry,
    Manifest,
    check_entries,
    decode_manifest,
    digest_of,
    encode_manifest,
)


def file(path: str, size_bytes: int = 0, hashes: bytes = b"", mode: int = 0o644) -> FileEntry:
    return FileEntry(path=path, mode=mode, size_bytes=size_bytes, hashes=hashes)


def folder(path: str) -> FolderEntry:
    return FolderEntry(path=path, mode=0o755)


@pytest.mark.parametrize(
    ("entries", "line"),
    [
        pytest.param([file("../up")], "its path is not relative to the folder", id="climbing"),
        pytest.param([file("/etc/shadow")], "its path is not relative", id="absolute"),
        pytest.param([file("a/./b")], "its path is not relative", id="a-dot"),
        pytest.param([file("a//b")], "its path is not relative", id="an-empty-name"),
        pytest.param([file("")], "its name is empty", id="no-name"),
        pytest.param([file("a\nb")], "newline", id="a-line-end"),
        pytest.param([file("a\0b")], "control character", id="a-zero"),
        pytest.param([file("a" * 256)], "longer than 255 bytes", id="a-long-name"),
        pytest.param([file("/".join("a" * 65))], "folders deep", id="too-deep"),
        pytest.param(
            [file("a/b")], "parent directory is not in the manifest", id="no-folder-above"
        ),
        pytest.param(
            [file("a"), file("a/b")], "parent directory is not in the manifest", id="below-a-file"
        ),
        pytest.param(
            [LinkEntry(path="a", target="b"), file("a/b")],
            "parent directory is not in the manifest",
            id="below-a-link",
        ),
        pytest.param([file("a"), file("a")], "duplicate", id="twice"),
        pytest.param([file("a"), folder("a")], "duplicate", id="twice-of-two-kinds"),
        pytest.param([file("b"), file("a")], "out of order", id="out-of-order"),
        pytest.param([LinkEntry(path="a", target="/b")], "an absolute path", id="link-absolute"),
        pytest.param([LinkEntry(path="a", target="../b")], "out of the folder", id="link-up"),
        pytest.param(
            [LinkEntry(path="a", target="")], "which is not a valid path", id="link-nowhere"
        ),
        pytest.param(
            [folder("d"), LinkEntry(path="d/a", target="../b/../../c")],
            "cannot be followed safely",
            id="link-up-later",
        ),
        pytest.param([file("a", mode=0o4755)], "file mode", id="setuid"),
        pytest.param([file("a", -1)], "file size", id="a-negative-size"),
        pytest.param([file("a", CONTENT_BYTES_MAX + 1)], "file size", id="a-size-beyond-all"),
        pytest.param([file("a", 5)], "hash count", id="too-few-hashes"),
        pytest.param([file("a", 5, bytes(64))], "hash count", id="too-many-hashes"),
    ],
)
def test_invalid_entry_is_rejected_with_its_path(entries: list[Entry], line: str) -> None:
    with pytest.raises(Malformed) as caught:
        check_entries(entries)

    assert line in str(caught.value)
    assert "\n" not in str(caught.value)


def test_oversized_total_content_is_rejected() -> None:
    half_bytes = CONTENT_BYTES_MAX // 2 + 1
    hashes = bytes(32 * -(-half_bytes // CHUNK_BYTES))

    with pytest.raises(Malformed, match="bytes of content; the limit is"):
        check_entries([file("a", half_bytes, hashes), file("b", half_bytes, hashes)])


def test_link_within_the_tree_is_accepted() -> None:
    check_entries([folder("d"), folder("d/e"), LinkEntry(path="d/e/l", target="../../x/y")])
    check_entries([LinkEntry(path="l", target="not-there")])


def test_manifest_digest_covers_the_encoded_bytes() -> None:
    encoded = encode_manifest(Manifest(entries=(folder("d"), file("d/f", 3, bytes(32)))))

    assert digest_of(encoded).hex() == (
        "3cccb353962bf394c112832dcc9ea2ea0a9ac2431b54508da4b104c600115e58"
    )
    assert encoded[4:].startswith(encode_document((1, "checkpoint", CHUNK_BYTES, 2, 3)))


def test_file_of_many_chunks_spans_several_documents() -> None:
    size_bytes = 3000 * CHUNK_BYTES - 1
    manifest = Manifest(entries=(file("big", size_bytes, bytes(range(32)) * 3000),))

    assert decode_manifest(encode_manifest(manifest)) == manifest


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda data: data[:-1], id="cut"),
        pytest.param(lambda data: data + data[-30:], id="more"),
        pytest.param(lambda data: data + b"\0", id="a-byte-more"),
        pytest.param(lambda data: b"", id="nothing"),
        pytest.param(lambda data: data.replace(b"checkpoint", b"checkp0int"), id="other-format"),
        pytest.param(lambda data: data[: data.index(b"folder") - 6], id="fewer-entries"),
    ],
)
def test_invalid_manifest_bytes_are_rejected(change) -> None:  # type: ignore[no-untyped-def]  # a table
    encoded = encode_manifest(Manifest(entries=(folder("d"), file("d/f", 3, bytes(32)))))

    with pytest.raises(Malformed):
        decode_manifest(change(encoded))


def test_untrusted_file_name_is_escaped_for_the_terminal() -> None:
    assert escape_name("a\n\x1b[2Jb\u202e") == "a\\n\\x1b[2Jb\\u202e"
    assert len(escape_name("a" * 1000)) < 200
