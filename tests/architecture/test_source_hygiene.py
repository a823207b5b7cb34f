"""Every module has a docstring, and no file has a marker for unfinished work."""

import ast
import re

from tests.architecture.source_files import PACKAGES, files, name_of, text_of, tree_of

UNKEPT_PROMISE = re.compile(r"\b(TO" r"DO|FIX" r"ME|X" r"XX|Not" r"ImplementedError)\b")

EVERYTHING = files(*PACKAGES, "tests")


def test_source_has_no_unfinished_work_markers() -> None:
    found = {name_of(path): UNKEPT_PROMISE.findall(text_of(path)) for path in EVERYTHING}

    assert {name: words for name, words in found.items() if words} == {}


def test_every_module_has_a_docstring() -> None:
    reported = {name_of(path): ast.get_docstring(tree_of(path)) or "" for path in files(*PACKAGES)}

    assert {
        name: one for name, one in reported.items() if not one.rstrip().endswith((".", "`"))
    } == {}
