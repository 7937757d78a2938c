"""Runs pip so that it chooses packages for the interpreter. Its options can only do half of that."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tools"))

from pip._internal.cli.main import main
from pip._internal.models.target_python import TargetPython
from pip._vendor.packaging import markers

VERSION = "3.14"

# Some packages have no pure wheel, although they work without their native code. So those for Linux count, too.
PLATFORMS = ["any", "manylinux2014_x86_64", *(f"manylinux_2_{minor}_x86_64" for minor in range(5, 40))]

# pip would evaluate markers such as `python_version >= "3.13"` for the Python that runs it.
MARKERS = {
    "implementation_name": "cpython",
    "implementation_version": f"{VERSION}.0",
    "os_name": "posix",
    "platform_machine": "wasm32",
    "platform_python_implementation": "CPython",
    "platform_release": "0",
    "platform_system": "wasi",
    "platform_version": "0",
    "python_full_version": f"{VERSION}.0",
    "python_version": VERSION,
    "sys_platform": "wasi",
}


def prefer_pure_wheels():
    usual_order = TargetPython.get_sorted_tags
    TargetPython.get_sorted_tags = lambda target: sorted(usual_order(target), key=lambda tag: tag.platform != "any")


if __name__ == "__main__":
    markers.default_environment = MARKERS.copy
    prefer_pure_wheels()
    target = [f"--python-version={VERSION}", "--implementation=cp", f"--abi=cp{VERSION.replace('.', '')}"]
    target += ["--only-binary=:all:", *(f"--platform={platform}" for platform in PLATFORMS)]
    sys.exit(main([*sys.argv[1:], *target, "--quiet", "--disable-pip-version-check"]))
