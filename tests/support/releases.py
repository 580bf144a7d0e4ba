"""The released versions. CI builds those of formats 3 and 4, and `cargo xtask test --full` all of them."""

import pytest

from .sizes import FULL

RELEASES = (1, 2, 3, 4)
"""The format of each release, oldest first. `xtask/src/tools/releases.rs` has their commits."""
PREVIOUS = RELEASES[-1]
"""The only release whose nodes can share a cluster with the binary under test."""
CURRENT_FORMAT = 5
"""The newest format of the binary under test."""


def variable_of(release):
    """The environment variable that names the release's binary."""
    return f"PICCOLO_FORMAT{release}_BIN"


def each_release(brief=False, oldest=1):
    """Parameters for a test that runs once per release at full size; otherwise, if it is `brief`, for the two newest.

    Pytest reports a test without parameters as skipped, so mark one that has no others as `full_only`.
    """
    releases = RELEASES if FULL else RELEASES[-2:] if brief else ()
    return [pytest.param(release, id=f"format {release}") for release in releases if release >= oldest]
