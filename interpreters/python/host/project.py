"""Finishes the build of the project in the current directory: `project.py BUILD_DIR MODULE:NAME`.

BUILD_DIR has a copy of the project in `app`. It gets `packages`, and bytecode in both; or the file `refusal` or `native`.
"""

import hashlib
import json
import os
import shutil
import sys
import threading
import time
from pathlib import Path

from interpreter import ROOT, TOOLS

sys.path.insert(0, str(TOOLS))

import wasmtime

from installer import BuildError
from packages import INTERPRETER, NeedsLinuxError, Requirements, install_for_interpreter
from sandbox import ClusterNeeded, Sandbox

# An application may wait for ever for a server that the build cannot reach.
IMPORT_TIMEOUT_SECONDS = 30
# The finding that packages need Linux is reused for this long. It may come from an index that was down, or from an old release.
NATIVE_SECONDS = 3600


def warn(message):
    print(f"naru: warning: {message}", file=sys.stderr)


def update_packages(sandbox, target):
    requirements, record = Requirements(INTERPRETER), target.with_suffix(".json")
    inputs = json.dumps([ROOT.name, vars(requirements)])
    is_cacheable = not requirements.has_local()
    if is_cacheable and target.is_dir() and record.is_file() and record.read_text() == inputs:
        return
    native = target.with_name("native.json")
    # The user's remedy may be another index.
    native_key = json.dumps([inputs, sorted(item for item in os.environ.items() if item[0].startswith("PIP_"))])
    native_key = hashlib.sha256(native_key.encode()).hexdigest()
    is_recent = is_cacheable and native.is_file() and 0 <= time.time() - native.stat().st_mtime < NATIVE_SECONDS
    if is_recent and (reason := json.loads(native.read_text()).get(native_key)):
        raise NeedsLinuxError(reason)
    native.unlink(missing_ok=True)
    record.unlink(missing_ok=True)
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    try:
        install_for_interpreter(requirements, target)
    except NeedsLinuxError as error:
        native.write_text(json.dumps({native_key: str(error)}))
        shutil.rmtree(target)
        raise
    # Packages have files with errors that are never imported, such as templates.
    sandbox.compile_sources(target, "/packages")
    record.write_text(inputs)


def warn_of_syntax_errors(errors):
    if errors:
        others = f", and {len(errors) - 1} more files have errors" if len(errors) > 1 else ""
        warn(f"{errors[0]}{others}; such a file cannot be imported")


def check_import(sandbox, build_dir, entry, syntax_errors):
    """Imports the application once, so that a missing module does not first show in production."""
    timer = threading.Timer(IMPORT_TIMEOUT_SECONDS, give_up_import, [syntax_errors])
    timer.start()
    try:
        dirs = {"/app": build_dir / "app", "/packages": build_dir / "packages"}
        problem = sandbox.call("check-import", dirs=dirs, variables=[("NARU_PYTHON_APPLICATION", entry)])
    except (ClusterNeeded, wasmtime.WasmtimeError, wasmtime.Trap):
        return  # It may behave otherwise in a cluster.
    finally:
        timer.cancel()
    if problem and getattr(problem, "is-certain"):
        raise BuildError(problem.message)
    if problem:
        warn(problem.message)


def give_up_import(syntax_errors):
    warn_of_syntax_errors(syntax_errors)
    warn(f"the application was not imported after {IMPORT_TIMEOUT_SECONDS} s: a new instance may take as long")
    os._exit(0)  # The guest cannot be interrupted while it sleeps.


def main(build_dir, entry):
    sandbox = Sandbox(ROOT)
    try:
        update_packages(sandbox, build_dir / "packages")
        syntax_errors = sandbox.compile_sources(build_dir / "app", "/app")
        check_import(sandbox, build_dir, entry, syntax_errors)
        # An error in a file that the application needs has ended the build, so it is not printed twice.
        warn_of_syntax_errors(syntax_errors)
    except (BuildError, NeedsLinuxError) as error:
        (build_dir / ("refusal" if isinstance(error, BuildError) else "native")).write_text(str(error), encoding="utf-8")
        sys.exit(1)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
