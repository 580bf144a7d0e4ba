"""GET and SET must not take more instructions than they did. See measure_instructions.py for the method."""

import platform
import shutil

import pytest

from measure_instructions import count, profiled_node
from support.sizes import full_only

ARCHITECTURE = "x86_64"
RECORDED = {("GET", 1): 3_810, ("SET", 1): 8_733, ("GET", 16): 1_465, ("SET", 16): 2_987}
"""Instructions per command of the `dist` profile, by command and pipeline depth. Lower them after an optimization."""
TOLERANCE = 0.03

pytestmark = [
    pytest.mark.skipif(not shutil.which("valgrind"), reason="valgrind is not installed"),
    pytest.mark.skipif(platform.machine() != ARCHITECTURE, reason=f"the counts are recorded for {ARCHITECTURE}"),
]


@full_only
@pytest.mark.parametrize(("name", "pipeline"), RECORDED)
def test_instructions_per_command_have_not_risen(tmp_path, name, pipeline):
    with profiled_node(tmp_path) as node:
        if "io_uring is not available" in node.log_path.read_text():
            pytest.skip("the counts are recorded with io_uring")
        counted = count(node, name, pipeline, tmp_path)
    recorded = RECORDED[name, pipeline]
    print(f"{name}, pipeline {pipeline}: {counted:,} instructions")
    assert counted < recorded * (1 + TOLERANCE), f"{counted:,} instead of {recorded:,}; the profile is in {tmp_path}"
