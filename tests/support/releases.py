"""The released versions. CI builds those of formats 2 and 3, and `cargo xtask test --full` all of them."""

import pytest

from .sizes import FULL

RELEASES = (1, 2, 3)
"""The format of each release, oldest first. `xtask/src/tools/releases.rs` has their commits."""
CURRENT_FORMAT = 5
"""The newest format of the binary under test."""


def variable_of(release):
    """The environment variable that names the release's binary."""
    return f"PICCOLO_FORMAT{release}_BIN"


def each_release(brief=False, oldest=1):
    """Parameters for a test that runs once per release at full size; otherwise only if it is `brief`.

    Pytest reports a test without parameters as skipped, so mark one that has no others as `full_only`.
    """
    releases = RELEASES[RELEASES.index(oldest) :] if brief or FULL else ()
    return [pytest.param(release, id=f"format {release}") for release in releases]
