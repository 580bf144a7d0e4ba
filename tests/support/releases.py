"""The released versions. `cargo xtask test` builds the latest, and with `--full` all of them."""

import pytest

from .sizes import FULL

RELEASES = (1, 2)
"""The format of each release, oldest first. `xtask/src/tools/releases.rs` has their commits."""
CURRENT_FORMAT = 3
"""The newest format of the binary under test."""


def variable_of(release):
    """The environment variable that names the release's binary."""
    return f"PICCOLO_FORMAT{release}_BIN"


def each_release(brief=False):
    """Parameters for a test that runs once per release; with the latest one only at full size, unless it is `brief`."""
    releases = RELEASES if brief or FULL else RELEASES[:-1]
    return [pytest.param(release, id=f"format {release}") for release in releases]
