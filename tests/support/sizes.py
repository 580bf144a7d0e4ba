"""Test sizes: brief by default, large under `cargo xtask test --full`."""

import os

FULL = os.environ.get("PICCOLO_FULL") == "1"


def full_only(test):
    test.__test__ = FULL
    return test
