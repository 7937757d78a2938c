"""Installs packages for another Python than this host's, with Naru's own pip.

Nothing is compiled, since native code would fit only this host. So a source distribution must be pure Python.
"""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import pip
from pip._vendor.packaging.utils import canonicalize_name

from interpreter import pip_environment

# The key of the index for all packages that have none of their own.
ANY_PACKAGE = "*"

# A build then fails at once, or leaves out its optional extensions.
NO_COMPILERS = dict.fromkeys(["CC", "CXX", "FC", "CARGO", "RUSTC"], "false")

# That of Debian 12, the oldest in the official images.
GLIBC_MINOR = 36

# The messages in which pip names a package that it cannot build or find.
FAILED_PACKAGE = r"(?:Failed to build '|Failed building wheel for |No matching distribution found for |╰─> )([\w.-]+)(?:['\n<>=!~\[;])"
# `target_pip.py` prints this in place of a build, while NARU_DRY_RUN is set.
REFUSED_BUILD = r"ERROR: a dry run would build (.+)"
# pip logs this before its last attempt at a connection, and then goes on as if that index were empty.
LAST_RETRY = "Retrying (Retry(total=0,"


class BuildError(Exception):
    """The project cannot run. The message is one sentence with a next step."""


class InstallError(Exception):
    """The message is the subject, such as `the package uwsgi`. `output` is pip's, and has not been printed."""

    def __init__(self, subject: str, output: str = "") -> None:
        super().__init__(subject)
        self.output = output


class Index(NamedTuple):
    url: str
    # Whether it is one list of files, as for pip's `--find-links`.
    is_flat: bool


class Target(NamedTuple):
    """A Python. `markers` are those of PEP 508, and `platforms` the tags of its wheels, the best first."""

    markers: dict[str, str]
    platforms: list[str]

    def install(
        self, listed: Sequence[str | Path], directory: Path, indexes: Mapping[str, Index], overrides: Mapping[str, str | None]
    ) -> list[str]:
        """Fills the empty `directory`. Returns the packages that were built from source and have native code all the same."""
        settings = {"pip": str(Path(pip.__file__).parent.parent), "markers": self.markers, "indexes": indexes, "overrides": overrides}
        report = directory.with_name(f"{directory.name}-report.json")
        command: list[str | Path] = [sys.executable, "-I", Path(__file__).with_name("target_pip.py"), "install"]
        command += ["--target", directory, "--report", report, "--no-compile", "--no-user", "--no-warn-conflicts", *listed]
        command += [f"--python-version={self.markers['python_full_version']}", "--implementation=cp"]
        command += [f"--abi=cp{self.markers['python_version'].replace('.', '')}"]
        command += [f"--platform={platform}" for platform in self.platforms]
        # With wheels alone, no package runs code, and an older version with a wheel wins over one that needs a build.
        # pip's cache may have wheels that were compiled for this host.
        for options in (["--only-binary=:all:"], ["--prefer-binary", "--no-cache-dir"]):
            outcome = subprocess.run(
                [*command, *options, "--no-input"],
                env={**pip_environment(), **NO_COMPILERS, "NARU_PIP_SETTINGS": json.dumps(settings)},
                stderr=subprocess.PIPE,
                errors="replace",
            )
            if outcome.returncode == 0:
                break
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
        if outcome.returncode and (refused := re.search(REFUSED_BUILD, outcome.stderr)):
            raise BuildError(
                f"a dry run does not build {refused[1]}, which would run its code: run `naru build -o FILE.naru`, and give that file"
            )
        if outcome.returncode and LAST_RETRY in outcome.stderr:
            sys.stderr.write(outcome.stderr)
            raise BuildError("pip cannot reach its index: check the network, and the index and proxy that `pip config list` shows")
        if outcome.returncode:
            raise InstallError(subject(sorted(set(re.findall(FAILED_PACKAGE, outcome.stderr)))), outcome.stderr)
        sys.stderr.write(outcome.stderr)
        installed = json.loads(report.read_bytes())["install"]
        report.unlink()  # Its URLs may have tokens.
        built = {
            canonicalize_name(package["metadata"]["name"])
            for package in installed
            if not package["download_info"]["url"].endswith(".whl")
        }
        return [name for name in _compiled_packages(directory) if canonicalize_name(name) in built]


def linux_target(version: str, machine: str) -> Target:
    """The Python of an official image, for a version such as 3.13.1 and a processor such as aarch64."""
    tags = [*(f"manylinux_2_{minor}" for minor in range(GLIBC_MINOR, 4, -1)), "manylinux2014"]
    return Target(cpython_markers(version, "linux", "Linux", machine), [f"{tag}_{machine}" for tag in tags])


def cpython_markers(version: str, platform: str, system: str, machine: str) -> dict[str, str]:
    """The markers of a version such as 3.13.1."""
    return {
        "implementation_name": "cpython",
        "implementation_version": version,
        "os_name": "posix",
        "platform_machine": machine,
        "platform_python_implementation": "CPython",
        "platform_release": "0",
        "platform_system": system,
        "platform_version": "0",
        "python_full_version": version,
        "python_version": ".".join(version.split(".")[:2]),
        "sys_platform": platform,
    }


def subject(names: Sequence[str]) -> str:
    return f"the package {names[0]}" if len(names) == 1 else f"the packages {', '.join(names)}".rstrip()


def _compiled_packages(directory: Path) -> list[str]:
    records = sorted(directory.glob("*.dist-info/RECORD"))
    return [record.parent.name.partition("-")[0] for record in records if re.search(rb"\.so(\.\d+)*,", record.read_bytes())]
