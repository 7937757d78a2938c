#!/usr/bin/env bash
# Checks all that the given uses need from this host, and installs what is missing. Without the rights for that, it stops and
# prints one command for root.
# usage: setup.sh USE...; the uses are the cases of `declare_needs`
#
# It runs before anything is installed, so it relies on bash and coreutils only. tests/setup/stand-ins.sh tests it, with SETUP_ROOT
# in place of /.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd -P)
root=${SETUP_ROOT:-}
tools=${NARU_TOOLS:-$HOME/.cache/naru/tools}
PATH=$PATH:$root/usr/sbin # Some systems have runc there, and not in the path of users.
wasm_targets=(wasm32-wasip1 wasm32-wasip2)

say() { echo "setup: $*" >&2; }
stop() { say "$@" && exit 1; }
has() { command -v "$1" >/dev/null; }
is_root() { [ "$(id -u)" = 0 ]; }
is_at_least() { printf '%s\n' "$2" "$1" | sort --check=quiet --version-sort; } # version, minimum

# shellcheck disable=SC1091
read -r release related < <(. "$root/etc/os-release" 2>/dev/null && echo "${ID:-linux}-${VERSION_ID:-} ${ID_LIKE:-}" || echo linux-)
case " ${release%-*} $related " in
  *" ubuntu "*) family=ubuntu ;;
  *" debian "*) family=debian ;;
  *" fedora "*) family=fedora ;;
  *) family=other ;;
esac

declare -A uses=()
required=() optional=() unpackaged=()

# usage: need|want PROGRAM-OR-PATH DEBIAN [FEDORA [UBUNTU]]
# The package's name defaults to Debian's. It is - where the distribution has none that fits. Tests are skipped without what they want.
need() { note_missing required "$@"; }
want() { note_missing optional "$@"; }
note_missing() {
  local -n list=$1
  local package
  case $2 in
    /*) ! compgen -G "$root$2" >/dev/null || return 0 ;;
    *) ! has "$2" || return 0 ;;
  esac
  case $family in
    debian) package=$3 ;;
    fedora) package=${4:-$3} ;;
    ubuntu) package=${5:-$3} ;;
    other) package=- ;;
  esac
  if [ "$package" = - ]; then
    [ "$1" = optional ] || unpackaged+=("$2")
  elif [[ " ${required[*]} ${list[*]} " != *" $package "* ]]; then
    list+=("$package")
  fi
}

check_rust() {
  local line minimum version
  while read -r line; do
    [[ ! $line =~ ^rust-version\ =\ \"(.*)\" ]] || minimum=${BASH_REMATCH[1]}
  done <"$here/../Cargo.toml"
  if ! has cargo || ! read -r _ version _ < <(rustc -V 2>/dev/null); then
    stop "Rust is missing; install $minimum or newer from https://rustup.rs, and put ~/.cargo/bin into PATH"
  fi
  is_at_least "$version" "$minimum" || stop "Rust $version is older than $minimum; run \`rustup update stable && rustup default stable\`"
}

# The distributions' packages are too old.
check_node() {
  local minimum=26 version
  has npm && version=$(node --version 2>/dev/null) || stop "Node.js or npm is missing; install $minimum or newer from https://nodejs.org"
  is_at_least "${version#v}" $minimum || stop "Node.js ${version#v} is older than $minimum; install a newer one from https://nodejs.org"
}

rustup_add() { # component or target, names
  has rustup || return
  say "rustup $1 add ${*:2}"
  rustup "$1" add "${@:2}"
}

has_linters() { cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1

has_wasm_targets() {
  local target
  for target in "${wasm_targets[@]}"; do
    compgen -G "$(rustc --print target-libdir --target "$target")/libstd-*.rlib" >/dev/null || return
  done
}

# Without rustup's targets, samples/build-wasm.sh builds the standard library from the packages of Debian 12.
need_wasm_targets() {
  ! has_wasm_targets || return 0
  local package missing=()
  if [ "$release" = debian-12 ]; then
    for package in rustc-web rust-web-src wasi-libc lld clang; do
      [[ $(dpkg-query -W -f='${Status}' $package 2>/dev/null) = *'ok installed' ]] || missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
  fi
  if rustup_add target "${wasm_targets[@]}" && has_wasm_targets; then return; fi
  [ "$release" = debian-12 ] ||
    stop "Rust lacks its targets for WebAssembly; install it from https://rustup.rs, and run \`rustup target add ${wasm_targets[*]}\`"
  required+=("${missing[@]}")
}

declare_needs() {
  local use
  for use in "$@"; do
    [ -z "${uses[$use]:-}" ] || continue
    uses[$use]=1
    case $use in
      build)
        check_rust
        need cc gcc
        need /usr/include/stdio.h libc6-dev glibc-devel
        need protoc protobuf-compiler
        need awk mawk gawk
        need cmp diffutils
        need find findutils
        # For cargo's downloads. Fedora cannot be installed without them.
        [[ $family != debian && $family != ubuntu ]] || need /etc/ssl/certs/ca-certificates.crt ca-certificates
        ;;
      lint)
        declare_needs build
        check_node
        need shellcheck shellcheck ShellCheck
        need pip3 python3-pip
        has_linters || { rustup_add component clippy rustfmt && has_linters; } ||
          stop "Rust lacks clippy or rustfmt; install it from https://rustup.rs, and run \`rustup component add clippy rustfmt\`"
        ;;
      samples)
        declare_needs build
        need_wasm_targets
        ;;
      tools)
        need curl curl
        need tar tar
        need gzip gzip
        ;;
      demo)
        declare_needs samples
        need curl curl
        # As root, the demo has a network namespace and Linux containers.
        if is_root; then
          need unshare util-linux
          need ip iproute2 iproute
          need nft nftables
          need conntrack conntrack conntrack-tools
          need runc runc
          need busybox busybox-static busybox
          need tar tar
        fi
        ;;
      nextest) declare_needs build tools ;;
      test) declare_needs samples tools nextest ;;
      system)
        declare_needs samples tools nextest servers
        if has node; then check_node; else say "tests that need Node.js will be skipped; it comes from https://nodejs.org"; fi
        need git git git-core
        need openssl openssl
        need pgrep procps procps-ng
        need pip3 python3-pip
        need prlimit util-linux
        want script bsdutils util-linux-script
        want skopeo skopeo
        want buildah buildah
        want zstd zstd
        want mkfs.ext4 e2fsprogs
        want runc runc
        want crun crun
        want setcap libcap2-bin libcap
        want busybox busybox-static busybox
        want nft nftables
        want iptables iptables iptables-nft
        want conntrack conntrack conntrack-tools
        want ip iproute2 iproute
        want faketime faketime libfaketime
        want nginx nginx-light nginx
        want redis-server redis-server valkey-compat-redis
        want go golang-go golang
        # For building youki.
        want pkg-config pkg-config pkgconf-pkg-config
        want /usr/include/seccomp.h libseccomp-dev libseccomp-devel
        # The tests know these by Debian's names and paths. Ubuntu's Chromium is a snap.
        want docker-registry docker-registry -
        want '/usr/lib/postgresql/*/bin/postgres' postgresql -
        want pgloader pgloader -
        want aws awscli - -
        want /usr/sbin/mariadbd mariadb-server -
        want /usr/sbin/mosquitto mosquitto -
        want /usr/sbin/nats-server nats-server -
        want /usr/lib/cni/bridge containernetworking-plugins -
        want pebble-challtestsrv pebble -
        want promtool prometheus -
        want chromium chromium - -
        ;;
      ci) need rsync rsync ;;
      vm)
        need qemu-system-x86_64 qemu-system-x86
        need mmdebstrap mmdebstrap
        need mke2fs e2fsprogs
        need busybox busybox-static
        ;;
      vm-arm64)
        need qemu-system-aarch64 qemu-system-arm
        need mmdebstrap mmdebstrap
        need mke2fs e2fsprogs
        ;;
      fresh-host) need mmdebstrap mmdebstrap ;;
      bench-quick)
        declare_needs samples tools servers wasmtime
        need wrk wrk -
        need nginx nginx-light nginx
        ;;
      bench)
        check_node
        # The benchmarks share PostgreSQL, simulated hosts and Linux containers with the tests.
        declare_needs bench-quick system
        need redis-server redis-server valkey-compat-redis
        need haproxy haproxy
        need sqlite3 sqlite3 sqlite
        need etcd etcd-server etcd
        need containerd containerd
        ;;
      dist)
        declare_needs samples
        need git git git-core
        need pip3 python3-pip
        ;;
      dist-test)
        check_node
        need pip3 python3-pip
        need curl curl
        need ip iproute2 iproute
        need buildah buildah
        need skopeo skopeo
        need runc runc
        ;;
      fuzz)
        declare_needs build
        need c++ g++ gcc-c++ # For libFuzzer.
        need python3 python3
        ;;
      # See `install_tools`.
      deny | docs | wasmtime | zig) declare_needs build ;;
      # Marks the uses whose packages come with services.
      servers) ;;
      *) stop "no use is named $use" ;;
    esac
  done
}

command_for_root() { # packages
  if [ -n "${uses[servers]:-}" ]; then
    echo "${here@Q}/install-packages.sh $*"
  elif [ $family = fedora ]; then
    echo "dnf install -y $*"
  else
    echo "apt-get update && apt-get install -y --no-install-recommends $*"
  fi
}

# sudo may ask for a password only if the user can be expected to have one that works, and the packages are required.
can_sudo() {
  has sudo || return
  sudo -n true 2>/dev/null || { [ ${#required[@]} -gt 0 ] && [ -t 0 ] && [[ " $(id -Gn) " =~ \ (sudo|wheel)\  ]] && sudo true; }
}

install_packages() {
  [ ${#unpackaged[@]} -eq 0 ] || stop "no package of ${release%-*} is known for these; install them: ${unpackaged[*]}"
  local packages=("${required[@]}" "${optional[@]}")
  if [ ${#packages[@]} -eq 0 ]; then
    return
  elif is_root; then
    "$here/install-packages.sh" "${packages[@]}"
  elif can_sudo; then
    sudo "$here/install-packages.sh" "${packages[@]}"
  elif [ ${#required[@]} -gt 0 ]; then
    stop "packages are missing. Run this as root, then try again:"$'\n'"  $(command_for_root "${packages[@]}")"
  else
    say "tests that need missing packages will be skipped. To have them, run this as root:"$'\n'"  $(command_for_root "${packages[@]}")"
  fi
}

# Without optimisation: building these tools takes minutes, running them seconds.
cargo_install() { env -u CARGO_TARGET_DIR cargo install --locked --debug "$@"; }

install_tools() {
  local version found
  if [ -n "${uses[nextest]:-}" ]; then
    version=0.9.132
    if ! read -r _ found _ < <(cargo nextest --version 2>/dev/null) || ! is_at_least "$found" $version; then
      "$here/download.sh" "$tools" --nextest
    fi
  fi
  if [ -n "${uses[deny]:-}" ]; then
    version=0.19.0
    if [ "$("$tools/cargo-deny/bin/cargo-deny" --version 2>/dev/null)" != "cargo-deny $version" ]; then
      say "fetching cargo-deny $version"
      rm -rf "$tools/cargo-deny"
      micromamba create --yes --quiet --prefix "$tools/cargo-deny" --override-channels --channel conda-forge cargo-deny=$version \
        >/dev/null 2>&1 || cargo_install --version $version --root "$tools/cargo-deny" cargo-deny
    fi
  fi
  version=0.5.2
  if [ -n "${uses[docs]:-}" ] && [ "$("$tools/mdbook/bin/mdbook" --version 2>/dev/null)" != "mdbook v$version" ]; then
    say "fetching mdBook $version"
    rm -rf "$tools/mdbook"
    micromamba create --yes --quiet --prefix "$tools/mdbook" --override-channels --channel conda-forge mdbook=$version \
      >/dev/null 2>&1 || cargo_install --version $version --root "$tools/mdbook" --no-default-features --features search mdbook
  fi
  # The peer of the benchmarks, and so optimised. Without the other default features, it is built in half the time. Later versions
  # depend on crates that the registry lacks.
  version=50.0.1
  if [ -n "${uses[wasmtime]:-}" ] && [ "$("$tools/wasmtime/bin/wasmtime" --version 2>/dev/null)" != "wasmtime $version" ]; then
    say "building wasmtime $version for comparison, once"
    env -u CARGO_TARGET_DIR cargo install --locked --force --version $version --root "$tools/wasmtime" --no-default-features \
      --features serve,run,cranelift,pooling-allocator,component-model-async,parallel-compilation \
      --features gc,gc-drc,threads,wasi-config,wasi-keyvalue,clap/default wasmtime-cli
  fi
  # cargo-zigbuild and Zig, as their makers' packages.
  version="0.24.0 0.17.1"
  if [ -n "${uses[zig]:-}" ] && [ "$(cat "$tools/zig/.version" 2>/dev/null)" != "$version" ]; then
    say "fetching cargo-zigbuild and Zig $version"
    rm -rf "$tools/zig"
    python3 -m pip install --quiet --disable-pip-version-check --no-warn-conflicts --root-user-action ignore \
      --target "$tools/zig" "cargo-zigbuild==${version% *}" "ziglang==${version#* }"
    echo "$version" >"$tools/zig/.version"
  fi
}

declare_needs "$@"
install_packages
install_tools
