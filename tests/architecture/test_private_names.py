"""A leading underscore marks a name that no other module uses."""

import ast
import re

from tests.architecture.source_files import PACKAGES, ROOT, files, name_of, text_of, tree_of

PRIVATE = re.compile(r"_[^_]")
STANDARD_MEMBERS = {"_asdict", "_fields", "_handle", "_make", "_replace"}
"""Documented members of named tuples and of ctypes."""


def test_no_module_has_an_underscore_in_its_path():
    paths = (path.relative_to(ROOT) for path in files(*PACKAGES))

    assert [str(path) for path in paths if any(map(PRIVATE.match, path.parts))] == []


def test_no_module_imports_a_private_name():
    found = [
        f"{name_of(path)}: {alias.name}"
        for path in files(*PACKAGES, "tests")
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.ImportFrom)
        and (node.level or node.module.split(".")[0] in (*PACKAGES, "tests"))
        for alias in node.names
        if PRIVATE.match(alias.name)
    ]

    assert found == []


def test_product_uses_no_private_member_of_another_module():
    """The simulations may, because they inject defects. The hook patches other projects."""
    product = [path for path in files("cluster", "esnode") if "esnode_hook" not in path.parts]
    definition = re.compile(r"(?:def |self\.|^    )(_[a-z]\w*)", re.MULTILINE)
    defined = {path: set(definition.findall(text_of(path))) for path in product}
    ours = set().union(*defined.values()) - STANDARD_MEMBERS

    found = [
        f"{name_of(path)}: {ast.unparse(node)}"
        for path in product
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute)
        and node.attr in ours
        and node.attr not in defined[path]
        and ast.unparse(node.value) not in ("self", "cls", "super()")
    ]

    assert found == []
