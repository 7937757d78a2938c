#!/usr/bin/env bash
# Makes Linux images of programs that this host has, in the format of `docker save`: busybox.tar, nginx.tar, redis.tar and
# postgres.tar. Missing programs are left out.
#
# build-linux.sh DIR [NAME ...]: all of them, or those named. `node`, `python` and `curl` are made only by name: they stand in
# for the official base images.
set -euo pipefail
out=${1:?directory}
shift
wanted=" ${*:-busybox nginx redis postgres} "
mkdir -p "$out"
PATH=$PATH:/usr/sbin
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

add() { # root, program with its libraries
  local file
  for file in "$2" $(ldd "$2" 2>/dev/null | grep -o '/[^ ]*'); do
    mkdir -p "$1$(dirname "$file")"
    cp -L "$file" "$1$file"
  done
}

pack() { # name, root, command as JSON, optionally volumes as JSON and a variable
  local layer
  tar --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -C "$2" -cf "$work/layer.tar" .
  layer=$(sha256sum "$work/layer.tar" | cut -d' ' -f1)
  local arch volumes="" variable=${5:+,\"$5\"}
  [ -z "${4:-}" ] || volumes="\"Volumes\":$4,"
  arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  cat >"$work/config.json" <<JSON
{"architecture":"$arch","os":"linux","config":{"Cmd":$3,$volumes"Env":["PATH=${5:+/usr/local/bin:}/usr/sbin:/usr/bin:/sbin:/bin"$variable]},
"rootfs":{"type":"layers","diff_ids":["sha256:$layer"]},"history":[{"created_by":"build-linux.sh"}]}
JSON
  echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"$1:v1\"],\"Layers\":[\"layer.tar\"]}]" >"$work/manifest.json"
  tar -C "$work" -cf "$out/$1.tar" manifest.json config.json layer.tar
  echo "$out/$1.tar"
}

base() { # root
  mkdir -p "$1"/{bin,dev,etc,proc,root,run,sys,tmp,var/log}
  chmod 1777 "$1/tmp"
  cp "$busybox" "$1/bin/busybox"
  for applet in $("$busybox" --list); do
    [ "$applet" = busybox ] || ln -s busybox "$1/bin/$applet"
  done
  echo 'root:x:0:0:root:/root:/bin/sh' >"$1/etc/passwd"
  echo 'root:x:0:' >"$1/etc/group"
}

busybox=$(command -v busybox) || { echo "build-linux: busybox is missing (package busybox-static)" >&2; exit 1; }
if [[ $wanted = *" busybox "* ]]; then
  base "$work/busybox"
  pack busybox "$work/busybox" '["sh"]'
fi

if [[ $wanted = *" nginx "* ]] && nginx=$(command -v nginx); then
  base "$work/nginx"
  add "$work/nginx" "$nginx"
  mkdir -p "$work"/nginx/{etc/nginx,var/lib/nginx,var/log/nginx,usr/share/nginx/html}
  echo '<h1>Welcome to nginx!</h1>' >"$work/nginx/usr/share/nginx/html/index.html"
  cat >"$work/nginx/etc/nginx/nginx.conf" <<'CONF'
user root;
error_log stderr;
pid /run/nginx.pid;
events {}
http { access_log /dev/stdout; server { listen 80; root /usr/share/nginx/html; } }
CONF
  pack nginx "$work/nginx" '["nginx","-g","daemon off;"]'
fi

if [[ $wanted = *" redis "* ]] && redis=$(command -v redis-server); then
  base "$work/redis"
  add "$work/redis" "$(readlink -f "$redis")"
  [ -e "$work/redis/usr/bin/redis-server" ] || ln -s "$(readlink -f "$redis")" "$work/redis/usr/bin/redis-server"
  add "$work/redis" "$(readlink -f "$(command -v redis-cli)")"
  mkdir -p "$work/redis/data"
  pack redis "$work/redis" '["redis-server","--protected-mode","no","--dir","/data"]' '{"/data":{}}'
fi

add_interpreter() { # root, program, name on the PATH
  base "$1"
  add "$1" "$2"
  mkdir -p "$1"/usr/{bin,local/bin}
  ln -s /bin/env "$1/usr/bin/env"
  [ -e "$1/usr/local/bin/$3" ] || ln -s "$2" "$1/usr/local/bin/$3"
  # Add-ons and wheels expect these beside the C library.
  for library in "$(dirname "$(ldd "$2" | grep -o '/[^ ]*/libc\.so[^ ]*')")"/lib{dl,gcc_s,pthread,rt,stdc++,util}.so.?; do
    add "$1" "$library"
  done
}

if [[ $wanted = *" node "* ]]; then
  add_interpreter "$work/node" "$(node --print process.execPath)" node
  # Debian keeps parts of Node.js in files.
  for part in /usr/share/nodejs/{acorn,acorn-walk,cjs-module-lexer,minimatch,undici}; do
    [ ! -d "$part" ] || cp -rL --parents "$part" "$work/node"
  done
  pack node "$work/node" '["node"]' "" "NODE_VERSION=$(node --print process.versions.node)"
fi

if [[ $wanted = *" curl "* ]]; then
  add_interpreter "$work/curl" "$(command -v curl)" curl
  # workerd needs this one, too, and does not start without the certificates of CAs.
  add "$work/curl" "$(dirname "$(ldd "$(command -v curl)" | grep -o '/[^ ]*/libc\.so[^ ]*')")/libm.so.6"
  cp --parents /etc/ssl/certs/ca-certificates.crt "$work/curl"
  pack curl "$work/curl" '["sh"]'
fi

if [[ $wanted = *" python "* ]]; then
  add_interpreter "$work/python" "$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))')" python3
  ln -s python3 "$work/python/usr/local/bin/python"
  modules=$(python3 -c 'import os; print(os.path.dirname(os.__file__))')
  tar -C / -c --exclude={__pycache__,'config-*',ensurepip,idlelib,site-packages,test} "${modules#/}" | tar -C "$work/python" -x
  for module in "$modules"/lib-dynload/{_ctypes,_sqlite3,_ssl,zlib}.*; do
    [ ! -e "$module" ] || add "$work/python" "$module"
  done
  pack python "$work/python" '["python3"]' "" "PYTHON_VERSION=$(python3 --version | cut -d' ' -f2)"
fi

postgres=$(ls -d /usr/lib/postgresql/*/bin/postgres 2>/dev/null | tail -1 || true)
if [[ $wanted = *" postgres "* ]] && [ -n "$postgres" ]; then
  bin=$(dirname "$postgres")
  version=$(basename "$(dirname "$bin")")
  base "$work/postgres"
  for program in postgres initdb psql pg_dump pg_isready; do
    add "$work/postgres" "$bin/$program"
    ln -s "$bin/$program" "$work/postgres/bin/$program"
  done
  # Without the just-in-time compiler, which is larger than everything else.
  for library in "$bin"/../lib/*.so; do
    [[ $library = */llvmjit.so ]] || add "$work/postgres" "$(readlink -f "$library")"
  done
  mkdir -p "$work/postgres/usr/share/postgresql" "$work/postgres/var/run/postgresql"
  cp -rL "/usr/share/postgresql/$version" "$work/postgres/usr/share/postgresql/"
  chmod 1777 "$work/postgres/var/run/postgresql"
  echo 'postgres:x:999:999:postgres:/var/lib/postgresql:/bin/sh' >>"$work/postgres/etc/passwd"
  # As the official image does it: the first start makes the database, and an `fsGroup` must not open it to others.
  cat >"$work/postgres/bin/start-postgres" <<'START'
#!/bin/sh
set -e
[ -s "$PGDATA/PG_VERSION" ] || initdb --auth=trust --username=postgres --encoding=UTF8 --locale=C
chmod 0700 "$PGDATA"
# Outside the volume, where a loss of power could leave zeros in place of an appended line.
{ cat "$PGDATA/pg_hba.conf"; echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:-reject}"; } >/tmp/pg_hba.conf
exec postgres -c listen_addresses='*' -c hba_file=/tmp/pg_hba.conf
START
  chmod +x "$work/postgres/bin/start-postgres"
  pack postgres "$work/postgres" '["start-postgres"]'
fi
