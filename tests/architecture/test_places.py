"""No file contains the absolute path of the checkout."""

import re

import pytest

from tests.architecture.source_files import PACKAGES, ROOT, files, name_of


@pytest.mark.skipif(ROOT.parent.parts in (("/",), ("/", "tmp")), reason="too common a folder")
def test_no_file_contains_the_checkout_path() -> None:
    folder = re.compile(rf"(?<![\w.}}/-]){re.escape(str(ROOT.parent))}/")

    assert [
        name_of(path)
        for path in files(*PACKAGES, "tests")
        if folder.search(path.read_text(encoding="utf-8"))
    ] == []
