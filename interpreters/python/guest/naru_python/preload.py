"""The steps that run while the interpreter's snapshot is made."""

import importlib
import os
import shutil
from pathlib import Path

# The modules that web frameworks import. In the snapshot, they cost a new instance nothing.
# None of them may keep a variable's value.
MODULES = """
    argparse ast asyncio base64 bisect calendar codecs collections.abc concurrent.futures configparser contextlib copy csv
    dataclasses datetime decimal difflib email.header email.message email.parser email.policy email.utils encodings.ascii
    encodings.idna encodings.latin_1 encodings.raw_unicode_escape encodings.unicode_escape encodings.utf_8_sig fnmatch
    fractions gettext glob gzip hashlib hmac html html.entities http.client http.cookies http.server importlib.abc
    importlib.metadata importlib.resources importlib.util inspect ipaddress json locale logging mimetypes numbers pathlib
    pickle pkgutil platform pprint queue random secrets shlex socketserver string tempfile textwrap tokenize typing
    unicodedata urllib.parse urllib.request uuid zipfile _strptime
""".split()

# These need a terminal, a display or a compiler. `_pyrepl` stays, because `pdb` and `pydoc` import it.
UNUSABLE = "__pycache__ config-3.* curses ensurepip idlelib pydoc_data site-packages tkinter turtle* venv".split()


def import_modules():
    for name in MODULES:
        importlib.import_module(name)


def export_standard_library():
    """Copies the standard library to componentize-py's first `--python-path`. A snapshot has no files."""
    # `shutil.copytree` sets permissions, which WASI lacks.
    for source_dir, dirs, files in os.walk("/python"):
        unusable = shutil.ignore_patterns(*UNUSABLE)(source_dir, dirs + files)
        dirs[:] = set(dirs) - unusable
        target_dir = source_dir.replace("/python", "/0/library", 1)
        os.mkdir(target_dir)
        for name in set(files) - unusable:
            Path(target_dir, name).write_bytes(Path(source_dir, name).read_bytes())
