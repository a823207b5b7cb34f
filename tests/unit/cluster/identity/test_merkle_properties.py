"""One signature can cover a batch of documents through a Merkle tree.

Each document's proof must lead to the signed root, and must not work for any other document.
"""

from hypothesis import given
from hypothesis import strategies as st

from cluster.identity.merkle import DEPTH_MAX, build_tree, root_from_proof

DOCUMENTS = st.lists(st.binary(max_size=80), min_size=1, max_size=70)


@given(DOCUMENTS)
def test_merkle_proof_of_each_document_yields_the_root(documents: list[bytes]) -> None:
    root, branches = build_tree(documents)

    assert all(root_from_proof(*one) == root for one in zip(documents, branches, strict=True))
    assert max(map(len, branches)) == (len(documents) - 1).bit_length() <= DEPTH_MAX


@given(DOCUMENTS, st.binary(max_size=80), st.data())
def test_merkle_proof_fails_for_other_documents(
    documents: list[bytes], other: bytes, data: st.DataObject
) -> None:
    root, branches = build_tree(documents)
    beside = data.draw(st.sampled_from(branches))

    assert (root_from_proof(other, beside) == root) == (
        other in [one for one, its in zip(documents, branches, strict=True) if its == beside]
    )


def test_inner_merkle_node_is_not_accepted_as_a_leaf() -> None:
    root, branches = build_tree([b"a", b"b", b"c", b"d"])
    (beside_a, inner), (beside_b, _) = branches[0], branches[1]

    assert root_from_proof(beside_b + beside_a, (inner,)) != root
    assert root_from_proof(beside_a + beside_b, (inner,)) != root
