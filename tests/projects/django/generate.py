"""Makes the current directory a new Django project, `mysite`, with Django's own generator. Only its settings are changed."""

import subprocess
import sys
import tempfile
from pathlib import Path

with tempfile.TemporaryDirectory() as packages:
    options = ["--quiet", "--no-compile", "--no-warn-conflicts", "--root-user-action=ignore", "--target", packages]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, "django"], check=True)
    sys.path.insert(0, packages)
    from django.core.management import call_command

    call_command("startproject", "mysite", ".")

Path("requirements.txt").write_text("django\n")
with open("mysite/settings.py", "a") as settings:
    settings.write('DEBUG = False\nALLOWED_HOSTS = [".test"]\n')
