"""Import paths and names that have been renamed still work under their old spelling.

esnode's own code uses only the new spellings.
"""

import ast
import importlib
import socket
import subprocess
import sys

import trio

from tests.architecture.source_files import PACKAGES, ROOT, files, name_of, tree_of

TABLES = [importlib.import_module(f"{package}._aliases") for package in PACKAGES]
OLD_PROGRAM = """
import esnode.moving.pausing, esnode.node
from esnode.moving import pausing
from esnode.status import describe, gpu
from cluster import ids
from esnode.board import *
import cluster.base.ids, esnode.migration.backoff

assert pausing is esnode.moving.pausing is esnode.migration.backoff
assert ids is cluster.base.ids
assert Board(run_id="a").latest is None and esnode.node.Node and gpu.Document
assert not hasattr(gpu, "never_existed")
"""


def test_every_form_of_import_works_in_a_fresh_process():
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", OLD_PROGRAM], cwd=ROOT, capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_the_project_imports_no_alias():
    old = {module for table in TABLES for module in table.MODULES}
    old |= {
        f"{module}.{name}"
        for table in TABLES
        for module, names in table.NAMES.items()
        for name in names
    }
    used = [
        (name_of(path), alias.name)
        for path in files(*PACKAGES, "tests", "docs")
        if "compat" not in path.relative_to(ROOT).parts
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
        for module in [getattr(node, "module", alias.name)]
        if module in old or f"{module}.{alias.name}" in old
    ]
    assert used == []


async def test_the_released_conversation_class_serves_a_request():
    from esnode.api.conversation import Conversation

    from esnode.api.web import Response

    client, server = (
        trio.SocketStream(trio.socket.from_stdlib_socket(end)) for end in socket.socketpair()
    )
    async with client, server:
        conversation = Conversation(
            server, Response("ok"), client=None, patience_seconds=30, state={}
        )
        await client.send_all(b"GET / HTTP/1.0\r\n\r\n")
        await conversation.answer(await conversation.wait())
        assert b"".join([block async for block in client]).endswith(b"\r\n\r\nok")
        assert await conversation.wait() is None
