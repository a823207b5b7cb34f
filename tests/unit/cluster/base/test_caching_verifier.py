"""A signature that has been verified is not verified again, and the cache for that has a bounded
size.
"""

from cluster.base.signatures import CACHE_MAX, CachingVerifier


class CountingVerifier:
    count = 0

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        self.count += 1
        return False


def test_results_are_reused_until_the_cache_overflows():
    counting = CountingVerifier()
    cache = CachingVerifier(counting)

    def verify(number: int) -> None:
        assert not cache.verify(public_key=b"key", signature=b"forged", message=b"%d" % number)

    for number in (*range(CACHE_MAX), 0):
        verify(number)
    assert counting.count == CACHE_MAX
    verify(CACHE_MAX)
    verify(0)

    assert counting.count == CACHE_MAX + 2
