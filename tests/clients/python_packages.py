"""Tests the scripts that install a project's packages: `python_packages.py WHEELS`. That directory has Naru's own pip."""

import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest
import zipfile
from pathlib import Path

INTERPRETERS = Path(__file__).resolve().parents[2] / "interpreters"
WHEELS = Path(sys.argv.pop(1)).resolve()
# No host has this version, so only the base's Python can satisfy it.
FUTURE = "3.99"

BACKEND = """
import shutil
def build_wheel(directory, *_, **__):
    {step}
    shutil.copy("{wheel}", directory)
    return "{wheel}"
"""
BUILD_SYSTEM = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
FOR_WASM = """
import pathlib, sys
from interpreter import own_pip
sys.path.insert(0, str(own_pip(pathlib.Path(sys.argv[2]))))
import packages
pathlib.Path(sys.argv[1]).mkdir()
packages.install_for_interpreter(packages.Requirements(packages.INTERPRETER), pathlib.Path(sys.argv[1]))
"""


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def wheel(directory: Path, name: str, text: str = "", metadata: str = "", version: str = "1.0", suffix: str = "py") -> Path:
    """Writes a package whose only module has `text`."""
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.{suffix}": text,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/RECORD": f"{name}.{suffix},,\n",
    }
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for member, content in files.items():
            archive.writestr(member, content)
    return path


def source_tree(directory: Path, built: Path, step: str = "pass", manifest: str = "") -> None:
    """Makes `directory`, which has the wheel `built`, a project whose build runs `step` and yields that wheel."""
    write(directory / "backend.py", BACKEND.format(step=step, wheel=built.name))
    write(directory / "pyproject.toml", BUILD_SYSTEM + manifest)


class PackagesTest(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(tempfile.mkdtemp()).resolve()
        self.addCleanup(shutil.rmtree, self.dir)
        self.index, self.project = self.dir / "index", self.dir / "shop"
        self.project.mkdir()
        wheel(self.index, "uvicorn", version="0.99")
        wheel(self.index, "a2wsgi", version="1.99")
        wheel(self.index, "pricing", "a stranger's", version="2.0")
        wheel(self.index, "pricing", "a stranger's")

    def sdist(self, name: str, step: str = "pass", suffix: str = "py") -> None:
        tree = self.dir / f"{name}-1.0"
        source_tree(tree, wheel(tree, name, "built", suffix=suffix), step)
        with tarfile.open(self.index / f"{tree.name}.tar.gz", "w:gz") as archive:
            archive.add(tree, tree.name)

    def manifest(self, rest: str = "", dependency: str = "pricing") -> None:
        write(self.project / "pyproject.toml", f'[project]\nname = "shop"\ndependencies = ["{dependency}"]\n{rest}')

    def install(self, is_wasm: bool = False, others: str = "") -> tuple[dict[str, str], str]:
        """Returns the text of each installed module, and the refusal or the one of the `others` that the base needs."""
        build = Path(tempfile.mkdtemp(dir=self.dir))
        arguments: list[str | Path] = ["-c", FOR_WASM, build / "packages"]
        if not is_wasm:
            arguments = [INTERPRETERS / "servers/install.py", build, f"{FUTURE}.0", "aarch64"]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PIP_")}
        variables |= {"PIP_CONFIG_FILE": os.devnull, "PIP_INDEX_URL": (self.dir / "empty").as_uri(), "PIP_RETRIES": "1"}
        variables |= {"PIP_FIND_LINKS": f"{self.index} {WHEELS}", "PYTHONPATH": str(INTERPRETERS / "python/host")}
        command = [sys.executable, "-B", *arguments, CACHE.name, *others.split()]
        outcome = subprocess.run(command, cwd=self.project, env=variables, stderr=subprocess.PIPE, text=True)
        if outcome.returncode:
            refusal = build / "refusal"
            return {}, refusal.read_text() if refusal.exists() else outcome.stderr.splitlines()[-1]
        if (build / "other-python").exists():
            return {}, (build / "other-python").read_text()
        target = build / ("packages" if is_wasm else f"packages/lib/python{FUTURE}/site-packages")
        return {file.name.removesuffix(".py"): file.read_text() for file in target.glob("*.p*")}, ""

    def check(self, **modules: str) -> None:
        for is_wasm in (False, True):
            self.assertEqual(self.install(is_wasm), (modules, ""))

    def test_a_pure_source_distribution_is_built_and_a_replaced_server_is_left_out(self) -> None:
        self.sdist("greeting")
        self.sdist("uwsgi", "raise OSError")
        wheel(self.index, "web", metadata="Requires-Dist: mod_wsgi")
        write(self.project / "base.txt", "uWSGI==1.0\nweb")
        write(self.project / "requirements.txt", "-r base.txt\ngreeting")
        self.check(greeting="built", web="")

    def test_packages_that_only_the_developer_s_system_has_are_left_out(self) -> None:
        write(self.project / "requirements.txt", "pywin32==306\npkg_resources==0.0.0\npricing")
        self.check(pricing="a stranger's")

    def test_psycopg2_is_installed_from_its_wheel_of_the_same_version(self) -> None:
        self.sdist("psycopg2", "raise OSError")
        for version in ("1.0", "2.0"):
            wheel(self.index, "psycopg2_binary", version, version=version)
        wheel(self.index, "orm", metadata="Requires-Dist: psycopg2")
        write(self.project / "requirements.txt", "psycopg2==1.0\norm")
        self.assertEqual(self.install(), ({"orm": "", "psycopg2_binary": "1.0"}, ""))
        index = f"[[tool.uv.index]]\nname = 'own'\nurl = '{self.private_index()}'\nexplicit = true"
        self.manifest(f"[tool.uv.sources]\npsycopg2.index = 'own'\n{index}")
        self.assertIn("the package psycopg2 for", self.install()[1])

    def test_the_python_of_the_base_decides(self) -> None:
        self.sdist("greeting")
        wheel(self.index, "modern", metadata=f"Requires-Python: >={FUTURE}")
        write(self.project / "requirements.txt", f"modern\ngreeting\nabsent; python_version < '{FUTURE}'")
        self.assertEqual(self.install(), ({"greeting": "built", "modern": ""}, ""))

    def test_a_package_that_needs_a_compiler_is_named_with_advice_that_fits(self) -> None:
        self.sdist("fast", "import os; assert os.environ['CC'] != 'false'")
        self.manifest('requires-python = ">=3.13"', "fast")
        self.assertRegex(self.install()[1], "the package fast for Python 3.99 .* add a Dockerfile")
        self.assertRegex(self.install(is_wasm=True)[1], "the package fast of .* add a Dockerfile")
        write(self.project / "docker/Dockerfile", "")
        self.assertIn('build.dockerfile = "docker/Dockerfile"', self.install(is_wasm=True)[1])
        self.manifest(dependency="absent>=2")
        self.assertIn("the package absent for", self.install()[1])

    def test_pinned_packages_get_a_python_of_their_time(self) -> None:
        wheel(self.index, "old", metadata="Requires-Python: <3.12")
        write(self.project / "requirements.txt", "old")
        self.assertEqual(self.install(others="3.12 3.11 3.10")[1], "3.11")
        self.assertIn("name another Python in `build.base`", self.install()[1])
        self.assertIn("NeedsLinuxError: pip cannot install", self.install(is_wasm=True)[1])

    def test_an_unreachable_index_changes_neither_the_kind_nor_the_python(self) -> None:
        write(self.project / "requirements.txt", "--index-url http://127.0.0.1:1/simple\nabsent")
        for is_wasm in (False, True):
            self.assertIn("pip cannot reach its index", self.install(is_wasm, others="3.12")[1])

    def test_an_index_without_naru_s_server_does_not_change_the_python(self) -> None:
        write(self.project / "requirements.txt", "pricing")
        next(self.index.glob("a2wsgi-*")).unlink()
        self.assertIn("the package a2wsgi, with which Naru serves", self.install(others="3.12")[1])

    def test_a_release_that_installs_and_then_fails_gets_an_older_python(self) -> None:
        wheel(self.index, "django", version="3.2.25")
        write(self.project / "requirements.txt", "django==3.2.25")
        self.assertEqual(self.install(others="3.12 3.11 3.10 3.9")[1], "3.10")
        self.assertEqual(self.install(), ({"django": ""}, ""))
        self.assertIn("NeedsLinuxError: django 3.2.25 does not work on Python 3.14", self.install(is_wasm=True)[1])

    def test_a_package_that_the_interpreter_cannot_import_need_not_be_built(self) -> None:
        self.sdist("greenlet", "raise OSError")
        write(self.project / "requirements.txt", "greenlet==1.0\npricing")
        self.assertEqual(self.install(is_wasm=True), ({"pricing": "a stranger's"}, ""))

    def test_django_s_directory_takes_the_list_at_the_top_of_its_repository(self) -> None:
        write(self.dir / "requirements.txt", "pricing")
        write(self.project / "manage.py", "")
        self.assertEqual(self.install(is_wasm=True), ({}, ""))
        (self.dir / ".git").mkdir()
        self.assertEqual(self.install(is_wasm=True), ({"pricing": "a stranger's"}, ""))

    def test_native_code_of_this_host_is_not_shipped(self) -> None:
        self.sdist("fast", suffix="so")
        self.manifest(dependency="fast")
        self.assertIn("the package fast for", self.install()[1])
        self.assertIn("the package fast has native code", self.install(is_wasm=True)[1])

    def test_a_path_of_uv_replaces_the_index(self) -> None:
        built = wheel(self.project / "vendor", "pricing", "ours", "Provides-Extra: tax")
        linux = f"{{ path = 'vendor/{built.name}', marker = 'sys_platform == \"linux\"' }}"
        other = "{ path = 'absent', marker = 'sys_platform == \"darwin\"' }"
        self.manifest(f"[tool.uv.sources]\nPricing = [{linux}, {other}]", "pricing[tax]>=1")
        self.check(pricing="ours")

    def test_the_members_of_a_workspace_have_sources_of_their_own(self) -> None:
        write(self.dir / "pyproject.toml", "[tool.uv.workspace]\nmembers = ['shop', 'libs/*']")
        cart, own = self.dir / "libs/cart", wheel(self.dir / "vendor", "pricing", "ours")
        manifest = f"[project]\nname = 'cart'\n[tool.uv.sources]\npricing.path = '../../vendor/{own.name}'"
        source_tree(cart, wheel(cart, "cart", metadata="Requires-Dist: pricing"), manifest=manifest)
        self.manifest("[tool.uv.sources]\ncart.workspace = true", "cart")
        self.check(cart="", pricing="ours")

    def test_a_package_comes_only_from_its_own_index(self) -> None:
        url = self.private_index()
        index = f"[[tool.uv.index]]\nname = 'own'\nurl = '{url}'\n"
        self.manifest(f"[tool.uv.sources]\npricing.index = 'own'\n{index}explicit = true")
        self.check(pricing="ours")
        self.manifest(index)
        self.assertIn("run `uv lock`", self.install()[1])
        write(self.project / "uv.lock", f"[[package]]\nname = 'pricing'\nversion = '1.0'\nsource.registry = '{url}'")
        self.check(pricing="ours")
        shutil.rmtree(self.dir / "private")
        self.assertEqual(self.install()[0], {})

    def test_a_repository_is_installed_at_its_locked_commit(self) -> None:
        repository = self.dir / "repository"
        git = ["git", "-C", str(repository), "-c", "user.name=a", "-c", "user.email=a@example.com"]
        for text in ("locked", "newer"):
            source_tree(repository / "lib", wheel(repository / "lib", "pricing", text))
            for step in ("init -b main", "add .", f"commit --no-gpg-sign -m {text}"):
                subprocess.run([*git, *step.split()], check=True, capture_output=True)
        commit = subprocess.check_output([*git, "rev-parse", "HEAD~"], text=True).strip()
        url = repository.as_uri()
        self.manifest(f"[tool.uv.sources]\npricing = {{ git = '{url}', branch = 'main', subdirectory = 'lib' }}")
        self.assertEqual(self.install(), ({"pricing": "newer"}, ""))
        source = f"source.git = '{url}?subdirectory=lib&branch=main#{commit}'"
        write(self.project / "uv.lock", f"[[package]]\nname = 'pricing'\nversion = '1.0'\n{source}")
        self.assertEqual(self.install(), ({"pricing": "locked"}, ""))

    def test_poetry_s_lock_file_has_sources_too(self) -> None:
        built = wheel(self.project / "vendor", "pricing", "ours")
        self.manifest()
        source = f"source = {{ type = 'file', url = 'vendor/{built.name}' }}"
        write(self.project / "poetry.lock", f"[[package]]\nname = 'pricing'\nversion = '1.0'\n{source}")
        self.check(pricing="ours")

    def private_index(self) -> str:
        built = wheel(self.dir / "private/pricing", "pricing", "ours")
        write(built.with_name("index.html"), f'<a href="{built.name}">{built.name}</a>')
        return (self.dir / "private").as_uri()

    def test_requirements_txt_takes_the_sources_of_uv(self) -> None:
        write(self.project / "requirements.txt", "Pricing==1.0")
        index = f"[[tool.uv.index]]\nname = 'own'\nurl = '{self.private_index()}'\nexplicit = true"
        self.manifest(f"[tool.uv.sources]\npricing.index = 'own'\n{index}")
        self.check(pricing="ours")
        built = wheel(self.project / "vendor", "pricing", "vendored")
        self.manifest(f"[tool.uv.sources]\npricing.path = 'vendor/{built.name}'")
        self.check(pricing="vendored")

    def test_an_override_replaces_the_requirements_of_other_packages(self) -> None:
        wheel(self.index, "cart", metadata="Requires-Dist: pricing>=3")
        wheel(self.index, "pricing", "older", version="0.5")
        own = wheel(self.project / "vendor", "pricing", "ours").as_uri()
        for settings, pricing in [
            ("[tool.uv]\noverride-dependencies = ['Pricing<1']", {"pricing": "older"}),
            (f"[tool.uv]\noverride-dependencies = ['pricing @ {own}']", {"pricing": "ours"}),
            ("[tool.uv]\noverride-dependencies = ['pricing; sys_platform == \"never\"']", {}),
            ("[tool.uv]\nexclude-dependencies = ['pricing']", {}),
            ("[tool.pdm.resolution.overrides]\npricing = '0.5'", {"pricing": "older"}),
        ]:
            self.manifest(settings, "cart")
            self.assertEqual(self.install(), ({"cart": "", **pricing}, ""), settings)

    def test_a_source_of_poetry_needs_its_lock_file(self) -> None:
        url = self.private_index()
        source = f"[[tool.poetry.source]]\nname = 'own'\nurl = '{url}'\n"
        for settings in (source, f"{source}priority = 'explicit'\n[tool.poetry.dependencies]\npricing.source = 'own'"):
            self.manifest(settings)
            self.assertIn("run `poetry lock`", self.install()[1])
        locked = f"source = {{ type = 'legacy', url = '{url}' }}"
        write(self.project / "poetry.lock", f"[[package]]\nname = 'pricing'\nversion = '1.0'\n{locked}")
        self.assertEqual(self.install(), ({"pricing": "ours"}, ""))

    def test_a_source_of_pdm_is_the_only_one_for_its_packages_or_is_refused(self) -> None:
        source = f"[[tool.pdm.source]]\nurl = '{self.private_index()}'\n"
        self.manifest(f"{source}name = 'own'")
        self.assertIn("`include_packages`", self.install()[1])
        for keys in ("name = 'pypi'", "name = 'own'\ninclude_packages = ['pri*']\nexclude_packages = ['*']"):
            self.manifest(source + keys)
            self.assertEqual(self.install(), ({"pricing": "ours"}, ""))

    def test_an_unknown_source_is_refused(self) -> None:
        self.manifest("[tool.uv.sources]\npricing.bucket = 'a'")
        self.assertIn("the source of pricing in [tool.uv.sources], which has bucket", self.install()[1])

    def test_a_linux_container_imports_from_src(self) -> None:
        write(self.project / "pyproject.toml", "\ufeff[project]\nname = 'shop'")
        write(self.project / "src/shop/__init__.py", "")
        self.assertEqual(self.install(), ({"_naru_src.pth": "/app/src\n"}, ""))


if __name__ == "__main__":
    with (CACHE := tempfile.TemporaryDirectory()):
        unittest.main()
