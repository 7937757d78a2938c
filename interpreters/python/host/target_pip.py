"""Runs Naru's own pip so that it chooses packages for another Python. Its options can only do half of that.

This replaces internals of the version in requirements.txt. `installer.py` gives the settings.
"""

import json
import os
import sys
from collections.abc import Iterable
from fnmatch import fnmatchcase

SETTINGS = json.loads(os.environ.pop("NARU_PIP_SETTINGS"))
sys.path.insert(0, SETTINGS["pip"])

from pip._internal.cli import cmdoptions  # noqa: E402
from pip._internal.cli.main import main  # noqa: E402
from pip._internal.distributions.sdist import SourceDistribution  # noqa: E402
from pip._internal.exceptions import InstallationError  # noqa: E402
from pip._internal.index.package_finder import PackageFinder  # noqa: E402
from pip._internal.models.search_scope import SearchScope  # noqa: E402
from pip._internal.models.target_python import TargetPython  # noqa: E402
from pip._internal.req.req_install import InstallRequirement  # noqa: E402
from pip._vendor.packaging import markers, requirements, utils  # noqa: E402

# Naru replaces these servers, which have no wheels.
REPLACED = "bjoern meinheld mod-python mod-wsgi mod-wsgi-httpd mod-wsgi-standalone uwsgi".split()
# `pip freeze` lists these without a marker on Windows, and the last on older Ubuntu. None of them can be installed for Linux.
HOST_ONLY = "pypiwin32 pywin32 pywinpty twisted-iocpsupport windows-curses pkg-resources".split()
# The makers of these publish each version's wheels under another name. See https://www.psycopg.org/docs/install.html.
WHEEL_NAMES = {"psycopg2": "psycopg2-binary"}


def prefer_pure_wheels() -> None:
    usual_order = TargetPython.get_sorted_tags
    TargetPython.get_sorted_tags = lambda target: sorted(usual_order(target), key=lambda tag: tag.platform != "any")


def apply_overrides(overrides: dict[str, str | None]) -> None:
    """pip asks this of every requirement, also of those in included files and in other packages."""
    match_markers = InstallRequirement.match_markers

    def is_wanted(requirement: InstallRequirement, extras_requested: Iterable[str] | None = None) -> bool:
        name = utils.canonicalize_name(requirement.name or "")
        if (override := overrides.get(name, "")) is None or not match_markers(requirement, extras_requested):
            return False
        if override and not requirement.constraint:
            requirement.req, requirement.link = requirements.Requirement(override), None
            requirement.extras = requirement.req.extras
        return True

    InstallRequirement.match_markers = is_wanted


def use_wheel_names(indexes: Iterable[str]) -> None:
    """A package with a URL, a hash or an index of its own keeps its name."""
    match_markers = InstallRequirement.match_markers

    def is_wanted(requirement: InstallRequirement, extras_requested: Iterable[str] | None = None) -> bool:
        if not match_markers(requirement, extras_requested):
            return False
        name = utils.canonicalize_name(requirement.name or "")
        is_own = requirement.link or requirement.hash_options or any(fnmatchcase(name, own) for own in indexes if own != "*")
        if name in WHEEL_NAMES and not is_own:
            requirement.req = requirements.Requirement(f"{WHEEL_NAMES[name]}{requirement.specifier}")
        return True

    InstallRequirement.match_markers = is_wanted


def search_only_in(indexes: dict[str, tuple[str, bool]]) -> None:
    """pip would search all indexes for each package."""
    find_all_candidates = PackageFinder.find_all_candidates

    def find(finder: PackageFinder, project_name: str) -> object:
        usual = finder.search_scope
        name = utils.canonicalize_name(project_name)
        matching = (indexes[pattern] for pattern in indexes if pattern != "*" and fnmatchcase(name, pattern))
        if index := indexes.get(name) or next(matching, None) or indexes.get("*"):
            url, is_flat = index
            finder.search_scope = SearchScope([url], [], True) if is_flat else SearchScope([], [url], usual.no_index)
        try:
            return find_all_candidates(finder, project_name)
        finally:
            finder.search_scope = usual

    PackageFinder.find_all_candidates = find


def refuse_builds() -> None:
    """`--only-binary` does not apply to a package with a URL or a path, and a requirements file can revoke it."""

    def refuse(distribution: SourceDistribution, *_: object, **__: object) -> None:
        raise InstallationError(f"a dry run would build {distribution.req.name or 'a package with a URL or a path'}")

    SourceDistribution.prepare_distribution_metadata = refuse


if __name__ == "__main__":
    if os.environ.get("NARU_DRY_RUN"):
        refuse_builds()
    # pip would evaluate markers such as `python_version >= "3.13"` for the Python that runs it.
    markers.default_environment = SETTINGS["markers"].copy
    # pip builds nothing for another Python, since the result may not fit. The caller checks that.
    cmdoptions.check_dist_restriction = lambda *_, **__: None
    if "--platform=any" in sys.argv:
        prefer_pure_wheels()
    apply_overrides({**SETTINGS["overrides"], **dict.fromkeys(REPLACED + HOST_ONLY)})
    # The first attempt takes only wheels, and finds one that the user has built.
    if "--prefer-binary" in sys.argv:
        use_wheel_names(SETTINGS["indexes"])
    search_only_in(SETTINGS["indexes"])
    sys.exit(main([*sys.argv[1:], "--quiet", "--disable-pip-version-check"]))
