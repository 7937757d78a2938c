#!/usr/bin/env bash
# Lints our JavaScript, Python and shell, and checks the types of the JavaScript that runs in users' requests.
# The first run installs the linters into DIR. ShellCheck is the distribution's, which `setup.sh lint` installs.
# usage: lint.sh DIR
set -euo pipefail
linters=$(realpath -m "${1:?directory}")/linters
cd "$(dirname "$0")/.."

# These run on Node.js 18, which Debian 12 and Ubuntu 24.04 have.
from_npm=(oxlint@1.16.0 typescript@5.9.3)
from_pip=ruff==0.17.8

versions="${from_npm[*]} $from_pip"
if [ "$(cat "$linters/.version" 2>/dev/null)" != "$versions" ]; then
  echo "fetching $versions"
  rm -rf "$linters"
  mkdir -p "$linters"
  npm install --loglevel=error --no-fund --no-audit --ignore-scripts --include=optional --prefix "$linters" "${from_npm[@]}"
  python3 -m pip install --quiet --disable-pip-version-check --no-warn-conflicts --root-user-action ignore \
    --only-binary=:all: --target "$linters/python" "$from_pip"
  echo "$versions" >"$linters/.version"
fi
PATH=$linters/node_modules/.bin:$linters/python/bin:$PATH

# Runs a command on our files whose names match. Git cannot list them in a source archive.
on_files() { # regular expression, command...
  find . -regextype posix-extended -regex '\./(build|dist)|.*/(\.git|\.naru|\.venv|node_modules|target|vendor)' -prune \
    -o -type f -regex "$1" -exec "${@:2}" {} +
}

status=0
on_files '.*\.(js|mjs|ts)' oxlint --config tools/oxlint.json --deny-warnings || status=1
tsc --project cli/project/interpreters || status=1
# Errors and likely bugs, not style.
on_files '.*\.py' ruff check --quiet --isolated --no-cache --target-version py311 --select E4,E7,E9,F,B || status=1
# Scripts without an extension are known by their first line.
on_files '.*\.sh|.*/[^./]+' awk 'FILENAME ~ /\.sh$/ || /^#!.*sh( |$)/ { print FILENAME } { nextfile }' |
  xargs shellcheck --severity=warning --external-sources --source-path=SCRIPTDIR || status=1
exit $status
