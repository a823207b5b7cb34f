"""The variable that refers to a project's store comes from the user, and may hold anything."""

import json

from hypothesis import assume, given
from hypothesis import strategies as st

from esnode.jobs.model.project import Project, files_checksum, is_marker, origin_of, project_of

MARKER = f"/home/a/net/.git/.esnode-1000/0123abcd-{'e' * 24}"
PROJECT = Project("/home/a/net", MARKER, True, False, files_checksum({"/home/a/net/a.py": "1"}))


@given(st.binary(max_size=20).filter(lambda name: b"\0" not in name))
def test_a_project_in_any_folder_is_read_back(name):
    project = PROJECT._replace(folder="/" + name.decode(errors="surrogateescape"))

    assert project_of(project.encode()) == project


@given(
    st.sampled_from(Project._fields),
    st.none() | st.integers() | st.lists(st.text()) | st.dictionaries(st.text(), st.none()),
)
def test_a_value_of_another_type_counts_as_absent(field, value):
    assume(type(value) is not type(getattr(PROJECT, field)))

    assert project_of(json.dumps(PROJECT._asdict() | {field: value})) is None


@given(st.text() | st.just("[" * 30_000))
def test_other_text_counts_as_absent(text):
    assert project_of(text) is None


def test_a_marker_must_be_in_a_store():
    assert (is_marker(MARKER), origin_of(MARKER)) == (True, "0123abcd")
    for marker in "/etc/shadow", MARKER[1:], f"{MARKER}/../x", f"/\0{MARKER}":
        assert project_of(PROJECT._replace(marker=marker).encode()) is None


def test_the_list_is_not_used_once_another_release_has_recorded_the_scripts_anew():
    assert PROJECT.keeps_files({"/home/a/net/a.py": "1"})
    assert not PROJECT.keeps_files({"/home/a/net/a.py": "2"})
