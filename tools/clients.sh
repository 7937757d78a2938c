#!/usr/bin/env bash
# Installs the Python and the JavaScript client of Kubernetes, a framework for operators, a driver for Chromium, and the packages
# of the tests' projects into a directory; each with what it needs, nothing system-wide.
set -euo pipefail
out=${1:?directory}
python=37.0.2
operators=1.45.2
javascript=2.0.3
playwright=1.66.1

pip_packages() { # directory, PACKAGE==VERSION...
  local dir=$out/$1
  shift
  [ "$(cat "$dir/.version" 2>/dev/null)" != "$*" ] || return 0
  echo "fetching $*"
  rm -rf "$dir"
  python3 -m pip install --quiet --disable-pip-version-check --no-warn-conflicts --root-user-action ignore --target "$dir" "$@"
  echo "$*" >"$dir/.version"
}
pip_packages python kubernetes==$python kopf==$operators
pip_packages gunicorn gunicorn==27.0.1 flask==3.1.3
pip_packages uvicorn uvicorn==0.58.0 websockets==17.4 starlette==1.11.2

# Wheels for the Python projects of the tests, and the tools that build their interpreter: the tests install without a network.
interpreter=$(dirname "$0")/../interpreters/python/requirements.txt
wheels='django==5.2.20 flask==3.1.3 flask-sqlalchemy==3.1.1 sqlalchemy==2.1.10 pg8000==1.31.8 starlette==1.11.2 pydantic==2.14.4'
wheels+=' httpx==0.29.0 requests==2.34.2'
# The build must refuse this one.
old_django=django==5.1.15
if [ "$(cat "$out/wheels/.version" 2>/dev/null)" != "$wheels $old_django $(cat "$interpreter")" ]; then
  echo "fetching $wheels"
  rm -rf "$out/wheels"
  download=(python3 -m pip download --quiet --disable-pip-version-check --only-binary=:all: --dest "$out/wheels")
  "${download[@]}" --no-deps --requirement "$interpreter" "$old_django"
  # shellcheck disable=SC2086
  "${download[@]}" --python-version 3.14 --platform manylinux2014_x86_64 $wheels
  echo "$wheels $old_django $(cat "$interpreter")" >"$out/wheels/.version"
fi

# Wheels for a Linux container, whose stand-in base image has this host's Python.
server_wheels=(a2wsgi==1.10.11 fastapi==0.170.7 pydantic==2.14.4 uvicorn==0.58.0)
if [ "$(cat "$out/server-wheels/.version" 2>/dev/null)" != "${server_wheels[*]} $(python3 --version)" ]; then
  echo "fetching ${server_wheels[*]}"
  rm -rf "$out/server-wheels"
  python3 -m pip download --quiet --disable-pip-version-check --only-binary=:all: --dest "$out/server-wheels" "${server_wheels[@]}"
  echo "${server_wheels[*]} $(python3 --version)" >"$out/server-wheels/.version"
fi

# workerd, and the libraries of the probes. Miniflare 5 decompresses responses itself, which hides workerd's behaviour, so the list
# has version 4 and overrides its workerd. Hono 5 lacks the adapter for Workers.
probes=$(dirname "$0")/probe-packages.json
if command -v npm >/dev/null && ! cmp -s "$probes" "$out/probes/.version"; then
  echo "fetching workerd and the libraries of the probes"
  mkdir -p "$out/probes"
  cp "$probes" "$out/probes/package.json"
  npm install --silent --no-fund --no-audit --ignore-scripts --include=optional --legacy-peer-deps --prefix "$out/probes"
  cp "$probes" "$out/probes/.version"
fi

npm_packages() { # directory, PACKAGE@VERSION...
  local dir=$out/$1
  shift
  command -v npm >/dev/null && [ "$(cat "$dir/.version" 2>/dev/null)" != "$*" ] || return 0
  echo "fetching $*"
  rm -rf "$dir"
  mkdir -p "$dir"
  npm install --silent --no-fund --no-audit --ignore-scripts --prefix "$dir" "$@"
  echo "$*" >"$dir/.version"
}
npm_packages javascript @kubernetes/client-node@$javascript
npm_packages playwright playwright-core@$playwright
npm_packages drivers pg@8.23.1 postgres@4.4.0 mysql2@3.27.0 ioredis@6.2.0
npm_packages applications hono@4.13.29 jose@6.3.3 @modelcontextprotocol/sdk@1.32.3 zod@4.7.4
npm_packages express express-generator@4.16.1 express@4.16.4 cookie-parser@1.4.7 debug@2.6.9 morgan@1.9.1
npm_packages vite vite@8.4.6
