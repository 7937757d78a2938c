#!/usr/bin/env bash
# Tests tools/parts.sh with parts that only note their names.
set -euo pipefail
script=$(cd "$(dirname "$0")/../../tools" && pwd -P)/parts.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
touch naru
chmod +x naru
# A file named after a part has further commands for it.
# shellcheck disable=SC2016 # make expands them.
printf 'soak-%% bench-%%:\n\t@echo $@ >>ran; echo testing $(NARU); [ ! -e $@.sh ] || . ./$@.sh\n' >Makefile

fail() { printf 'parts: %s: %s\n%s\n' "$test" "$1" "$(cat output)" >&2 && exit 1; }
says() { grep -qE -- "$1" output || fail "the output lacks $1"; }

check() { # what is tested, expected exit code, parts that must run, variables
  local code=0
  test=$1
  : >ran
  # In a process group of its own, which a part can kill.
  { setsid --wait env -i PATH="$PATH" "${@:4}" "$script" records ./naru soak-api soak-vm-test bench-api >output 2>&1 || code=$?; } 2>/dev/null
  [ "$(xargs <ran)" = "$3" ] || fail "these parts have run: $(xargs <ran)"
  [ $code = "$2" ] || fail "the exit code is $code"
}

echo 'echo it broke; false' >soak-api.sh
check 'a failure does not stop the rest' 1 'soak-api soak-vm-test bench-api'
says '^it broke$'
says '^soak-api +FAILED '
says '^bench-api +passed +[0-9]+ s '
rm soak-api.sh
check 'only the failed part is repeated' 0 soak-api
grep -q 'it broke' records/*/soak-api.failed.log || fail 'the log of the failure is gone'
grep -qx 'testing ./naru' records/*/soak-api.log || fail 'the part does not get the binary'
check 'nothing is left to do' 0 ''
check 'a first word chooses' 0 'soak-api soak-vm-test' AGAIN=1 PARTS=soak
check 'the other words choose' 0 'soak-api bench-api' AGAIN=1 PARTS=api
check 'an unknown name stops all' 2 '' AGAIN=1 PARTS='soak-api test'
says 'no part is named test'

echo another build >naru
check 'another binary starts anew' 0 soak-api PARTS=soak-api
says '^bench-api +not run$'
echo 'kill -KILL 0' >soak-vm-test.sh
check 'the run is killed' 137 soak-vm-test
# shellcheck disable=SC2016 # The part expands it.
echo 'echo needs root >"$NARU_SKIPPED"' >soak-vm-test.sh
check 'a killed run resumes' 0 'soak-vm-test bench-api'
says '^soak-vm-test +incomplete '
check 'a skip is repeated, and fails in CI' 1 soak-vm-test CI=true

echo 'parts: passed'
