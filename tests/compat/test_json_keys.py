"""No key of a released JSON document has disappeared. Additions are allowed."""

import pytest

from tests.compat.interfaces import FROZEN, read_frozen
from tests.compat.json_keys import documents, key_paths
from tests.compat.racks import eventually


def test_key_paths_generalize_lists_and_data_keys():
    document = {"gpus": [{"a": 1}, {"b": None}], "by_node": {"gpu-01": {"c": []}}}
    assert set(key_paths(document)) == {
        "$.gpus", "$.gpus[].a", "$.gpus[].b", "$.by_node", "$.by_node.*", "$.by_node.*.c",
    }  # fmt: skip


@pytest.mark.process
def test_released_key_paths_remain(tmp_path):
    missing = {}
    for file in FROZEN.glob("*-json.txt"):
        for source, paths in read_frozen(file.stem).items():
            missing.setdefault(source, set()).update(paths)
    assert missing

    def all_were_seen():
        for source in list(missing):
            missing[source] -= found.paths(source)
            if not missing[source]:
                del missing[source]
        assert not missing

    with documents(tmp_path) as found:
        eventually(all_were_seen)
