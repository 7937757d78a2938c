"""Runs Naru's default release command on small Django projects: `django_tables.py DIRECTORY_OF_WHEELS`."""

import hashlib
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import unittest
from contextlib import closing
from pathlib import Path

SERVERS = Path(__file__).parents[2] / "interpreters/servers"
SETTINGS = """
import os
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
AUTH_USER_MODEL = "shop.User"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"]}}
"""
CHOOSE_SETTINGS = "import os, sys\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'settings')\n"
FILES = {
    "settings.py": SETTINGS,
    "manage.py": CHOOSE_SETTINGS + "from django.core.management import execute_from_command_line as run\nrun(sys.argv)",
    "wsgi.py": CHOOSE_SETTINGS + "from django.core.wsgi import get_wsgi_application as get\napplication = get()",
    "shop/__init__.py": "",
    "shop/migrations/__init__.py": "",
    "shop/models.py": "from django.contrib.auth.models import *\nclass User(AbstractUser):\n    pass\n",
}


class DefaultRelease(unittest.TestCase):
    def setUp(self) -> None:
        # This directory is a mount, as a volume is.
        directory = tempfile.TemporaryDirectory(dir="/dev/shm")
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        self.site, self.database = self.root / "site", self.root / "db"
        self.working_dir = self.root
        for name, text in FILES.items():
            (self.site / name).parent.mkdir(parents=True, exist_ok=True)
            (self.site / name).write_text(text)

    def execute(self, command: list[str], directory: Path) -> tuple[int, str]:
        variables = {**os.environ, "DATABASE": str(self.database), "TMPDIR": str(self.root)}
        done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def manage(self, *words: str) -> None:
        code, output = self.execute([sys.executable, "manage.py", *words], self.site)
        self.assertEqual(code, 0, output)

    def release(self, code: int, text: str = "", owner: str | None = "a/web", manage: str | None = None) -> None:
        digest = "sha256:" + hashlib.sha256(" ".join(FILES["manage.py"].split()).encode()).hexdigest()
        options = json.dumps({"owner": owner, "entry": None if manage else "wsgi:application", "manage": manage, "digest": digest})
        launcher = ["sh", str(SERVERS / "django_python.sh")] if manage else [sys.executable, "-c"]
        script = (SERVERS / "django_tables.py").read_text()
        found, output = self.execute([*launcher, script, options], self.working_dir if manage else self.site)
        self.assertEqual(found, code, output)
        self.assertIn(text, output)

    def add_field(self) -> None:
        (self.site / "shop/models.py").write_text(FILES["shop/models.py"] + "    age = models.IntegerField(default=0)\n")

    def columns(self) -> list[str]:
        with closing(sqlite3.connect(self.database)) as database:
            return [row[1] for row in database.execute("PRAGMA table_info(shop_user)")]

    def test_only_its_own_application_migrates_a_database_that_began_empty(self) -> None:
        self.manage("makemigrations")
        self.release(0)
        self.add_field()
        self.release(1, "run `python manage.py makemigrations shop`, and keep")
        self.manage("makemigrations")
        self.release(1, "lacks migrations", owner="staging/web")
        self.release(0, "lacks migrations", owner=None)
        self.assertNotIn("age", self.columns())
        self.release(0)
        self.assertIn("age", self.columns())

    def test_tables_from_elsewhere_are_not_migrated(self) -> None:
        self.manage("makemigrations")
        self.manage("migrate")
        self.release(0)
        self.add_field()
        self.manage("makemigrations")
        self.release(1, "lacks migrations")
        self.assertNotIn("age", self.columns())

    def test_an_app_without_migration_files_gets_tables_and_advice_that_works(self) -> None:
        self.release(0, owner=None)
        self.release(0, owner=None)
        self.assertIn("username", self.columns())
        self.add_field()
        self.release(1, "with the models that the database has", owner=None)
        (self.site / "shop/models.py").write_text(FILES["shop/models.py"])
        self.manage("makemigrations", "shop")
        self.add_field()
        self.manage("makemigrations", "shop")
        self.release(0, owner=None)
        self.assertIn("age", self.columns())

    def test_an_image_may_have_manage_py_elsewhere_or_not_at_all(self) -> None:
        self.release(0, manage="backend/manage.py")
        self.assertIn("username", self.columns())
        (self.site / "manage.py").unlink()
        self.release(0, "nothing is migrated", manage="backend/manage.py")

    def test_outside_the_working_directory_only_the_own_manage_py_runs(self) -> None:
        self.working_dir = self.root / "empty"
        self.working_dir.mkdir()
        other = tempfile.TemporaryDirectory(prefix="a", dir="/dev/shm")
        self.addCleanup(other.cleanup)
        Path(other.name, "manage.py").write_text("raise SystemExit('another project')")
        shutil.copytree(self.site, self.root, dirs_exist_ok=True)
        (self.root / "manage.py").write_text(FILES["manage.py"], newline="\r\n")
        self.release(0, manage="manage.py")
        self.assertIn("username", self.columns())
        (self.root / "manage.py").unlink()
        self.release(0, "cannot be loaded (FileNotFoundError", manage="manage.py")

    def test_a_file_outside_any_volume_is_refused(self) -> None:
        self.database = Path("/no-volume/db")
        self.release(1, "--storage-path", manage="site/manage.py")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as packages:
        options = ["--quiet", "--no-index", "--find-links", sys.argv.pop(), "--target", packages]
        subprocess.run([sys.executable, "-m", "pip", "install", *options, "django"], check=True)
        os.environ["PYTHONPATH"] = packages
        unittest.main()
