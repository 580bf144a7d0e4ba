"""The C libraries of this directory, for LD_PRELOAD."""

import subprocess
from pathlib import Path


def build_library(name, directory):
    library, source = directory / f"{name}.so", Path(__file__).with_name(f"{name}.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True, timeout=60)
    return library
