#!/usr/bin/env bash
# Installs Autobahn, the test suite for WebSockets, into DIR/autobahn. It runs only on Python 2.7, which Debian no longer has.
set -euo pipefail
out=${1:?directory}/autobahn
version=25.10.1
[ "$(cat "$out/.version" 2>/dev/null)" != $version ] || exit 0

rm -rf "$out"
mkdir -p "$out"
if ! python=$(PYENV_VERSION=2.7 python2.7 -c 'import pip, sys; print(sys.executable)' 2>/dev/null); then
  command -v micromamba >/dev/null || { echo "setup: Autobahn is not installed: it needs python2.7 with pip, or micromamba" >&2; exit 0; }
  micromamba create --quiet --yes --prefix "$out/conda" --override-channels --channel conda-forge python=2.7 pip
  python=$out/conda/bin/python
fi
echo "fetching Autobahn $version"
ln -s "$python" "$out/python"
"$python" -m pip install --quiet --disable-pip-version-check --prefer-binary --target "$out/packages" "autobahntestsuite==$version"
echo $version >"$out/.version"
