"""An applied efficiency profile stays in force through restarts, damaged files and failed writes.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs.
"""

import pytest

from esnode.control.policy.dependencies import PolicyRefused
from esnode.control.policy.store import REVISIONS_MAX, ProfileStore
from tests.support.builders.profiles import profile_text


async def opened(folder):
    store = ProfileStore(folder)
    await store.load()
    return store


async def test_the_last_good_file_stays_in_force_across_a_restart(tmp_path):
    file = tmp_path / "profile.yaml"
    file.write_text(profile_text())
    await (await opened(tmp_path)).refresh(str(file), ())
    file.write_text("\nmetadata: [")
    store = await opened(tmp_path)
    await store.refresh(str(file), ())
    assert list(store.in_force) == ["test"]
    assert store.errors[0].startswith(f"{file}: line 2")
    with pytest.raises(PolicyRefused, match="efficiency_profile_path"):
        await store.apply(profile_text(), "root")
    file.write_text(profile_text(name="renamed"))
    await store.refresh(str(file), ())
    assert (list(store.in_force), store.errors) == (["renamed"], [])
    await store.refresh(None, ())
    assert not store.in_force


async def test_pruning_keeps_profiles_in_force_and_revives_none(tmp_path):
    store = await opened(tmp_path)
    await store.apply(profile_text(name="old"), "root")
    await store.apply(profile_text(name="deleted"), "root")
    await store.delete("deleted", "root")
    for number in range(REVISIONS_MAX + 1):
        await store.apply(f"{profile_text()}# {number}", "root")
        assert set(store.in_force) == {"old", "test"}
    assert len((await opened(tmp_path)).revisions) == REVISIONS_MAX + 1


async def test_a_failed_write_changes_nothing(tmp_path):
    store = await opened(tmp_path / "missing" / "policy")
    with pytest.raises(PolicyRefused, match="Nothing was changed"):
        await store.apply(profile_text(), "root")
    assert not store.in_force


async def test_an_unknown_format_is_reported_and_kept(tmp_path):
    (tmp_path / "profiles.json").write_text('{"format_version": 2}')
    assert "format version" in (await opened(tmp_path)).errors[0]
    assert (tmp_path / "profiles.json").exists()
